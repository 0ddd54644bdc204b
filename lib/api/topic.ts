/** Topics: the interface that an application uses, and the class behind it. `features/topics` sends the messages. */
import { MeshError } from '../base/errors.ts'
import { defaultCodec } from '../codec/values.ts'
import type { Topics } from '../features/topics/topics.ts'
import { TOPIC_MESSAGE_BYTES_MAX } from '../rpc/gossip-messages.ts'
import type { Topology } from '../topology/topology.ts'
import { type Member, memberOf } from './member.ts'
import { checkText, refuse } from './validate.ts'

/**
 * Messages to all processes that listen. A message may be lost. So use a topic only for hints, such as a changed flag,
 * and a cache for everything else.
 */
export interface Topic<T> {
  readonly name: string
  /**
   * Sends a message to all listeners, those in this process included. Each gets it once or not at all. The call returns
   * at once. If too many messages wait, it drops this one and counts it in `topicMessagesDroppedTotal`.
   *
   * @example news.publish('sale')
   */
  publish(message: T): void
  /**
   * Calls `listener` for each message from now on, with the member that published it. Messages of members that this one
   * does not know are dropped. Returns a function that removes the listener.
   *
   * @example news.on(text => …)
   */
  on(listener: (message: T, from: Member) => void): () => void
}

export interface TopicDeps {
  readonly self: string
  readonly topics: Topics
  readonly topology: Pick<Topology, 'checkOpen' | 'relayOf' | 'isSuspected'>
}

/** The topic of one name. It has no state of its own, so an application may publish to any number of topics. */
export class TopicHandle implements Topic<unknown> {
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
