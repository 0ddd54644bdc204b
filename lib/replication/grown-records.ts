/**
 * Large records that have grown since a follower got them. Only their new end is sent.
 *
 *   primary                                                        follower
 *   ships version 1 with 35,000 bytes ──────────────────────────▶ stores them
 *   version 2 lies in the same memory, and is 40 bytes longer ──▶ has version 1: puts both parts together
 *                                                            └──▶ has not: `behind`, and gets all of the record
 */
import { grownBy, memoryOf, withHeadroom } from '../base/codec/growing-value.ts'
import type { StoredRecord } from '../store/record.ts'
import type { Store } from '../store/store.ts'
import type { Entry, Part } from './state/entries.ts'

/** Records that are remembered for one follower. */
const RECORDS_MAX = 1_024
/** A follower keeps this much free space behind a record that grows. So it seldom copies all of it. */
const HEADROOM_SHARE = 1 / 8

/** The version that the follower has, and the length of its bytes. */
interface Base {
  readonly stamp: number
  readonly bytes: number
}

/** An entry on its way. With a base, its record has only the bytes behind that. */
interface GrownEntry extends Entry {
  readonly base: Base | undefined
}
export type GrownPart = Omit<Part, 'entries'> & { readonly entries: readonly GrownEntry[] }

interface Sent extends Base {
  readonly memory: number
}

/** The large records that one follower has. A new link begins with none. */
export class SentRecords {
  readonly #sent = new Map<string, Sent>()

  /** The same part without bytes that the follower has. */
  shortened(part: Part): GrownPart {
    // Nearly always, no record has grown. A copy of each entry would take as long as sending it.
    if (part.entries.every(({ record }) => memoryOf(record.bytes) === undefined)) return part as GrownPart
    const entries = part.entries.map(entry => this.#shortened(entry, part.start === undefined))
    return { ...part, entries }
  }

  /** The follower may lack something. */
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

/** The part with whole records. Undefined if this follower lacks the first bytes of one. */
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
  // The same part may come twice.
  if (own !== undefined && own.stamp === record.stamp) return own.bytes
  if (own === undefined || own.stamp !== base.stamp || own.bytes.length !== base.bytes) return undefined
  const end = record.bytes
  return grownBy(own.bytes, end) ?? grownBy(withHeadroom(own.bytes, end.length + base.bytes * HEADROOM_SHARE), end)
}
