/** Topics: messages to all processes that listen. This file checks the calls, and `topics.ts` sends the messages. */
import { memberOf } from '../../api/member.ts'
import type { Topic } from '../../api/topic.ts'
import { checkText } from '../../api/validate.ts'
import { awaited, waitUntil } from '../../base/async.ts'
import { codecWith } from '../../base/codec/values.ts'
import { MeshError, refuse } from '../../base/errors.ts'
import { TOPIC_MESSAGE_BYTES_MAX } from '../../cluster/rpc/topic-messages.ts'
import type { Modules } from '../../member/build-member.ts'
import type { Feature } from '../../member/feature.ts'
import { Topics } from './topics.ts'

/** `flush` waits at most this long for a slow member. From then on, the limits of the backlog apply. */
const FLUSH_MS_MAX = 10_000
/** A member that leaves waits at most this long until the others have its messages. */
const LAST_MS_MAX = 2_000

export function topics(modules: Modules): Feature {
  const topics = new Topics(modules)
  const { clock } = modules
  let mayEnd = (): boolean => true
  return {
    calls: { topic: name => topicOf(modules, topics, name) },
    lifecycle: {
      // Later messages do not count, because the application may go on publishing.
      resigning: () => {
        const hasSent = topics.watch()
        const untilMs = clock.monotonic() + LAST_MS_MAX
        mayEnd = () => hasSent() || clock.monotonic() >= untilMs
      },
      hasPendingWork: () => !mayEnd(),
      stop: () => topics.stop()
    }
  }
}

/** The topic of one name. It has no state of its own, so an application may publish to any number of topics. */
function topicOf({ self, clock, topology, classes }: Modules, topics: Topics, given: unknown): Topic<unknown> {
  const name = checkText(given, 'the name of a topic', "publishers and listeners use the same name, like 'prices'")
  return {
    name,
    publish(message) {
      topology.checkOpen()
      const bytes = codecWith(classes).encode(message, { topic: name, allowUndefined: true })
      if (bytes.length <= TOPIC_MESSAGE_BYTES_MAX) return topics.publish(name, bytes)
      throw new MeshError(
        'ERR_MESH_VALUE_TOO_LARGE',
        `Expected a message of topic '${name}' to have at most ${TOPIC_MESSAGE_BYTES_MAX} bytes, got ${bytes.length}. Put the value into a cache, and publish its key.`
      )
    },
    flush: () => awaited(waitUntil(clock, clock.monotonic() + FLUSH_MS_MAX, topics.watch())),
    subscribe(listener) {
      topology.checkOpen()
      if (typeof listener !== 'function')
        refuse(
          `the listener of topic '${name}'`,
          'a function',
          listener,
          'Write topic.subscribe((message, from) => …).'
        )
      return topics.listen(name, (message, from) => listener(message, memberOf(from, self, topology)))
    },
    onGap(listener) {
      topology.checkOpen()
      if (typeof listener !== 'function')
        refuse(`the gap listener of topic '${name}'`, 'a function', listener, 'Write topic.onGap(() => …).')
      return topics.listenForGaps(name, listener)
    },
    subscribers: () => topics.subscribers(name).map(record => memberOf(record, self, topology))
  }
}
