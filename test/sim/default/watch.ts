/** Observes each record that a member stores or drops. */
import type { StoredRecord } from '../../../lib/store/record.ts'
import type { PositionedRecord } from '../../../lib/store/scan.ts'
import { Store } from '../../../lib/store/store.ts'

/** Methods that store a record: a write of the primary, and a change that a follower gets. */
const STORING_METHODS = ['put', 'follow'] as const satisfies readonly (keyof Store)[]
/** Methods that drop records on request. Eviction and expiry are judged by `EvictionState`. */
const DROPPING_METHODS = [
  'drop',
  'dropExcess',
  'truncate',
  'addRangeTombstone'
] as const satisfies readonly (keyof Store)[]

export interface StoreWatcher {
  /** The record of the key before and after the change. */
  written(store: Store, before: StoredRecord | undefined, after: StoredRecord | undefined): void
  dropped(store: Store): void
}

/** Returns a function that stops the observation. If a test has replaced a method, the replacement is observed. */
export function watchStores(watcher: StoreWatcher, check: (judge: () => void) => void): () => void {
  const proto = Store.prototype as unknown as Record<string, (this: Store, ...args: never[]) => unknown>
  const originals = new Map([...STORING_METHODS, ...DROPPING_METHODS].map(name => [name, proto[name]]))
  const original = (name: string) => originals.get(name as never) as (this: Store, ...args: unknown[]) => unknown
  let depth = 0
  for (const name of STORING_METHODS) {
    proto[name] = function (this: Store, ...args: unknown[]) {
      const [stored] = args as [StoredRecord | PositionedRecord]
      const { namespace, key } = 'record' in stored ? stored.record : stored
      const before = depth === 0 ? this.record(namespace, key) : undefined
      depth++
      try {
        return original(name).call(this, ...args)
      } finally {
        depth--
        if (depth === 0) check(() => watcher.written(this, before, this.record(namespace, key)))
      }
    }
  }
  for (const name of DROPPING_METHODS) {
    proto[name] = function (this: Store, ...args: unknown[]) {
      check(() => watcher.dropped(this))
      return original(name).call(this, ...args)
    }
  }
  return () => {
    for (const [name, method] of originals) proto[name] = method as never
  }
}
