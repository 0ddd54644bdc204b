/** Gossip of topics. Applications publish messages to them. A number for each batch of one publisher shows duplicates. */
import { Malformed } from '../../base/bytes.ts'
import { bytes, type Field, listOf, object, peerText, real, type ValueOf } from './fields.ts'

/** Larger data belongs into a cache, and its key into the message. */
export const TOPIC_MESSAGE_BYTES_MAX = 64 * 1024
/** Messages in one batch. */
export const TOPIC_MESSAGES_MAX = 1_024

/** A publisher counts its batches from 1. After any other number, its receivers would take no further batch. */
const batchNumber: Field<number> = {
  write: (to, value) => to.f64(value),
  read: from => {
    const value = real.read(from)
    if (!Number.isSafeInteger(value) || value < 1) throw new Malformed(`the number ${value} of what was published`)
    return value
  }
}

/** A batch of messages to one topic. */
export const topicGossip = object({
  publisher: peerText,
  instanceId: real,
  number: batchNumber,
  messages: listOf(bytes(TOPIC_MESSAGE_BYTES_MAX, 'message'), TOPIC_MESSAGES_MAX, 'messages')
})
export type Published = ValueOf<typeof topicGossip>
