/**
 * Gossip of changes for near caches, and of topics.
 *
 * Applications publish messages to topics. A number for each batch of one publisher shows duplicates.
 */
import { Malformed } from '../../base/bytes.ts'
import { bytes, type Field, keyText, listOf, namespaceText, object, peerText, real, type ValueOf } from './fields.ts'
import { tombstone } from './partition-messages.ts'

/** Changes in one message. */
export const CHANGES_MAX = 4_096
/** The `expiresAtMs` of a change that leaves no value. */
export const DELETED = 0

const changed = object({
  namespace: namespaceText,
  key: keyText,
  stamp: real,
  /** A new expiry is a change too, although the stamp stays the same. */
  expiresAtMs: real
})
export type Changed = ValueOf<typeof changed>

export const changesGossip = object({
  keys: listOf(changed, CHANGES_MAX, 'changes'),
  /** They go into the store of the receiver, so they need all their fields (PROTOCOL R4). */
  tombstones: listOf(tombstone, CHANGES_MAX, 'tombstones')
})
export type Changes = ValueOf<typeof changesGossip>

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
