/** Topics: messages to all processes that listen. This file checks the calls, and `topics.ts` sends the messages. */
import { type Member, memberOf } from '../../api/member.ts'
import type { Topic } from '../../api/topic.ts'
import { checkText } from '../../api/validate.ts'
import { waitUntil } from '../../base/async.ts'
import { MeshError, refuse } from '../../base/errors.ts'
import { defaultCodec } from '../../codec/values.ts'
import type { Modules } from '../../member/build-member.ts'
import type { Feature } from '../../member/feature.ts'
import { TOPIC_MESSAGE_BYTES_MAX } from '../../rpc/gossip-messages.ts'
import type { Topology } from '../../topology/topology.ts'
import { Topics } from './topics.ts'

/** A start waits this long for peers that have not told their subscriptions. */
const REACH_MS_MAX = 1_000

export function topics(modules: Modules): Feature {
  const deps = { self: modules.self, topology: modules.topology, topics: new Topics(modules) }
  const { clock, pubsub } = modules
  return {
    calls: { topic: name => new TopicHandle(name, deps) },
    life: {
      // A script publishes right after its start. It must know by then who listens.
      serving: () => waitUntil(clock, clock.monotonic() + REACH_MS_MAX, () => pubsub.reachesAll()),
      stop: () => deps.topics.stop()
    }
  }
}

interface TopicDeps {
  readonly self: string
  readonly topics: Topics
  readonly topology: Pick<Topology, 'checkOpen' | 'nameOf' | 'relayOf' | 'isSuspected'>
}

/** The topic of one name. It has no state of its own, so an application may publish to any number of topics. */
class TopicHandle implements Topic<unknown> {
  readonly name: string
  readonly #deps: TopicDeps

  constructor(name: unknown, deps: TopicDeps) {
    this.name = checkText(name, 'the name of a topic', "publishers and listeners use the same name, like 'prices'")
    this.#deps = deps
  }

  publish(message: unknown): void {
    this.#deps.topology.checkOpen()
    const bytes = defaultCodec.encode(message, { topic: this.name, allowUndefined: true })
    if (bytes.length > TOPIC_MESSAGE_BYTES_MAX) throw this.#tooLarge(bytes.length)
    this.#deps.topics.publish(this.name, bytes)
  }

  on(listener: (message: unknown, from: Member) => void): () => void {
    const { topics, self, topology } = this.#deps
    topology.checkOpen()
    if (typeof listener !== 'function')
      refuse(`the listener of topic '${this.name}'`, 'a function', listener, 'Write topic.on((message, from) => …).')
    return topics.listen(this.name, (message, from) => listener(message, memberOf(from, self, topology)))
  }

  #tooLarge(bytes: number): MeshError {
    return new MeshError(
      'ERR_MESH_VALUE_TOO_LARGE',
      `Expected a message of topic '${this.name}' to have at most ${TOPIC_MESSAGE_BYTES_MAX} bytes, got ${bytes}. Put the value into a cache, and publish its key.`
    )
  }
}
