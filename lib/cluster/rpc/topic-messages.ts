/** Layouts of the messages for topics (topics.md U1 to U3). They are part of the table in `messages.ts`. */
import { atMost, bytes, count, listOf, object, real, text, type ValueOf } from './fields.ts'

/** Maximum size of a published message. It allows for a request to the Redis server, including its encoding. */
export const TOPIC_MESSAGE_BYTES_MAX = 16 * 1024 ** 2
/** Maximum bytes and parts in one batch. A larger message is split across several batches. */
export const BATCH_BYTES_MAX = 512 * 1024
export const BATCH_PARTS_MAX = 1_024
/** Maximum number of topics that one member may listen to, because every other member has to store the list. */
export const LISTENED_MAX = 128

const topic = text(256, 'topic')
const topics = listOf(topic, LISTENED_MAX, 'topics')

/** The bytes of a message from `offset` on. Most messages have a single part. */
const part = object({
  topic,
  messageBytes: atMost(count, TOPIC_MESSAGE_BYTES_MAX, 'message size'),
  offset: count,
  bytes: bytes(BATCH_BYTES_MAX, 'part')
})
export type Part = ValueOf<typeof part>

export const TOPIC_LAYOUTS = {
  /** All topics that the sender listens to. */
  listening: { topics },
  /** The next batch for the receiver. `missed` lists the topics of which earlier messages were dropped. */
  publish: { number: real, missed: topics, parts: listOf(part, BATCH_PARTS_MAX, 'parts') },
  published: {}
} as const

/** Estimates the size of a part on the wire. */
export function partBytes({ topic, bytes }: Pick<Part, 'topic' | 'bytes'>): number {
  return 16 + topic.length + bytes.length
}
