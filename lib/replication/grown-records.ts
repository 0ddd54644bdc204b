/**
 * Delta encoding for large records that grow by appending: a follower that has the previous version is sent only the
 * appended bytes (replication.md P4).
 *
 *   primary                                                        follower
 *   sends version 1 with 35,000 bytes ──────────────────────────▶ stores them
 *   version 2 uses the same memory, and is 40 bytes longer ─────▶ has version 1: appends the 40 bytes
 *                                                            └──▶ lacks it: replies `behind`, gets the whole record
 */
import { grownBy, memoryOf, withHeadroom } from '../base/codec/growing-value.ts'
import type { StoredRecord } from '../store/record.ts'
import type { Store } from '../store/store.ts'
import type { Entry, Part } from './state/entries.ts'

/** Maximum number of records that are tracked for one follower. */
const RECORDS_MAX = 1_024
/** Spare capacity that a follower allocates for a growing record, so that it seldom has to copy all of it. */
const HEADROOM_SHARE = 1 / 8

/** The version that the follower has, and the length of its bytes. */
interface Base {
  readonly stamp: number
  readonly bytes: number
}

/** An entry as it is sent. If it has a base, its record contains only the bytes after that base. */
interface GrownEntry extends Entry {
  readonly base: Base | undefined
}
export type GrownPart = Omit<Part, 'entries'> & { readonly entries: readonly GrownEntry[] }

interface Sent extends Base {
  readonly memory: number
}

/** Tracks the large records that one follower has been sent. A new link starts with none. */
export class SentRecords {
  readonly #sent = new Map<string, Sent>()

  /** Returns the part without the bytes that the follower already has. */
  shortened(part: Part): GrownPart {
    // Fast path: usually no record is a growing one, and copying each entry would cost as much as sending it.
    if (part.entries.every(({ record }) => memoryOf(record.bytes) === undefined)) return part as GrownPart
    const entries = part.entries.map(entry => this.#shortened(entry, part.start === undefined))
    return { ...part, entries }
  }

  /** Sends all records in full again, because the follower may have missed a part. */
  forget(): void {
    this.#sent.clear()
  }

  #shortened(entry: Entry, mayShorten: boolean): GrownEntry {
    const { record } = entry
    const whole = { ...entry, base: undefined }
    const name = `${record.namespace}\n${record.key}`
    const before = this.#sent.get(name)
    this.#sent.delete(name)
    const memory = memoryOf(record.bytes)
    if (memory === undefined) return whole
    this.#sent.set(name, { stamp: record.stamp, bytes: record.bytes.length, memory })
    const [oldest] = this.#sent.keys()
    if (this.#sent.size > RECORDS_MAX) this.#sent.delete(oldest as string)
    if (!mayShorten || before?.memory !== memory) return whole
    const { stamp, bytes } = before
    return { ...entry, base: { stamp, bytes }, record: { ...record, bytes: record.bytes.subarray(bytes) } }
  }
}

/** Expands the deltas of a part to whole records. Undefined if this follower lacks the base of one. */
export function completed(part: GrownPart, store: Pick<Store, 'record'>): Part | undefined {
  if (part.entries.every(({ base }) => base === undefined)) return part
  const entries: Entry[] = []
  for (const { base, ...entry } of part.entries) {
    const bytes = base === undefined ? entry.record.bytes : bytesFrom(base, entry.record, store)
    if (bytes === undefined) return undefined
    entries.push({ ...entry, record: { ...entry.record, bytes } })
  }
  return { ...part, entries }
}

function bytesFrom(base: Base, record: StoredRecord, store: Pick<Store, 'record'>): Uint8Array | undefined {
  const own = store.record(record.namespace, record.key)
  // A part may be delivered twice.
  if (own !== undefined && own.stamp === record.stamp) return own.bytes
  if (own === undefined || own.stamp !== base.stamp || own.bytes.length !== base.bytes) return undefined
  const end = record.bytes
  return grownBy(own.bytes, end) ?? grownBy(withHeadroom(own.bytes, end.length + base.bytes * HEADROOM_SHARE), end)
}
