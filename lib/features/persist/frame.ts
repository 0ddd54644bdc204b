/**
 * The format of the frames in a member's files. Each frame has the changes since the previous one.
 *
 *   wire version u8 · placement · mesh clock · placement id · members · checkpoints · range tombstones · parts of logs
 *
 * Records, tombstones and log states are encoded as in messages, so frames have a wire version too. A member ignores
 * its files if a later release has written them, or if keys now map to other partitions.
 */
import { ByteWriter } from '../../base/bytes.ts'
import {
  bytes,
  count,
  type Fields,
  flag,
  listOf,
  name,
  object,
  optional,
  peerText,
  real
} from '../../cluster/rpc/fields.ts'
import { readStored, writeStored } from '../../cluster/rpc/frame.ts'
import { entry, logState, tombstone } from '../../cluster/rpc/partition-messages.ts'

const LIST_MAX = 65_536
const CHECKPOINT_BYTES_MAX = 32 * 1024 * 1024

const FRAME = {
  placement: real,
  /** When the frame was made, by the mesh clock. */
  atMs: real,
  /** Since when the mesh had served without a break. */
  servesSinceMs: real,
  /** The id under which this member was ranked. The process that restores the files inherits it. */
  placementId: peerText,
  /** The number of members with files that the mesh had. */
  members: count,
  /** The progress of the `ChangeFeed`. */
  checkpoints: listOf(bytes(CHECKPOINT_BYTES_MAX, 'checkpoint'), LIST_MAX, 'checkpoints'),
  tombstones: listOf(tombstone, LIST_MAX, 'tombstones'),
  parts: listOf(
    object({
      partition: count,
      /** A new copy of the partition begins. It replaces the older one when it is complete. */
      isWhole: flag,
      dropped: listOf(object(name), LIST_MAX, 'dropped'),
      entries: listOf(entry, LIST_MAX, 'entries'),
      /** False if more entries follow. */
      isComplete: flag,
      /** Undefined if the log has only grown by these entries. */
      log: optional(object(logState))
    }),
    LIST_MAX,
    'parts'
  )
}
const FIELDS = object(FRAME)

export type DiskFrame = Fields<typeof FRAME>
export type DiskChanges = Pick<DiskFrame, 'checkpoints' | 'tombstones' | 'parts'>
export type DiskPart = DiskFrame['parts'][number]

/** `memory` is used if the frame fits into it. */
export function writeDiskFrame(frame: DiskFrame, memory: Uint8Array): Uint8Array {
  return writeStored(FIELDS, frame, new ByteWriter(memory))
}

/** Throws `Malformed`. */
export function readDiskFrame(bytes: Uint8Array): DiskFrame {
  return readStored(FIELDS, bytes)
}
