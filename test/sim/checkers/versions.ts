import type { StoredRecord } from '../../../lib/store/record.ts'
import type { Store } from '../../../lib/store/store.ts'
import type { Limitations } from '../default/limitations.ts'
import type { StoreWatcher } from '../default/watch.ts'
import { isWrite } from './changes.ts'
import { type Checker, type MeshHistory, Violation } from './checker.ts'

/**
 * Versions never go back. A member replaces a record only by a newer one. Under the same version, it may also store a
 * tombstone or another expiry. It takes an older record only after the newer one was dropped, was evicted or expired.
 *
 * In a stable view, a write that begins after another was acknowledged gets the higher version.
 */
export function versionsRise(
  history: MeshHistory,
  limitations: Pick<Limitations, 'mayComeFromFiles'>,
  evictionStateOf: (store: Store) => EvictionState
): Checker & StoreWatcher {
  const lastRecords = new WeakMap<Store, Map<string, LastRecord>>()
  const lastAcked = new Map<string, { version: string; beganMs: number; endedMs: number }>()
  return {
    dropped: store => {
      lastRecords.delete(store)
    },
    written: (store, before, after) => {
      if (after === undefined) return
      const recordsOfStore = lastRecords.get(store) ?? new Map<string, LastRecord>()
      const evictionState = evictionStateOf(store)
      lastRecords.set(store, recordsOfStore)
      const name = `${after.namespace}/${after.key}`
      const known = recordsOfStore.get(name)
      const last = before ?? lastRecordOf(known, evictionState)
      const mayComeFromFiles = (): boolean =>
        limitations.mayComeFromFiles(after.backups, known?.atMs ?? history.nowMs())
      // A record that has expired may still lie in the store.
      if (last !== undefined && last.expiresAtMs > evictionState.nowMs && isOlder(after, last) && !mayComeFromFiles())
        throw new Violation('versions rise', `${name} is ${describe(after)} after ${describe(last)}`)
      recordsOfStore.set(name, {
        record: { ...after, bytes: after.bytes.slice() },
        atMs: history.nowMs(),
        evicted: evictionState.evicted
      })
    },
    callEnded: call => {
      if (call.version === undefined || !isWrite(call)) return
      const name = `${call.cache}/${call.key}`
      const before = lastAcked.get(name)
      if (
        before !== undefined &&
        before.endedMs < call.beganMs &&
        history.stableSinceMs() < before.beganMs &&
        call.version <= before.version
      ) {
        throw new Violation('versions rise', `${name} acknowledged ${call.version} after ${before.version}`)
      }
      if (before === undefined || call.endedMs >= before.endedMs)
        lastAcked.set(name, { ...call, version: call.version })
    }
  }
}

/** Tells whether a member may have removed a record by itself. */
export interface EvictionState {
  /** The number of evicted records so far. */
  readonly evicted: number
  /** The mesh clock, which decides whether a record is over. */
  readonly nowMs: number
}

interface LastRecord {
  readonly record: StoredRecord
  readonly atMs: number
  /** The number of evicted records at that time. */
  readonly evicted: number
}

/**
 * The last record of a key that the store does not have any more. Undefined if it may have been evicted or has expired.
 */
function lastRecordOf(last: LastRecord | undefined, { evicted, nowMs }: EvictionState): StoredRecord | undefined {
  return last !== undefined && last.evicted === evicted && last.record.expiresAtMs > nowMs ? last.record : undefined
}

function isOlder(now: StoredRecord, before: StoredRecord): boolean {
  if (now.stamp !== before.stamp) return now.stamp < before.stamp
  return now.kind === before.kind && !Buffer.from(now.bytes).equals(before.bytes)
}

function describe({ kind, stamp }: StoredRecord): string {
  return `${kind} ${stamp}`
}
