/**
 * An extension point: the hooks through which a feature decides whether, when and from where the primary loads a key
 * (`member/feature.ts`). By default, every missing key is loaded from the origin at once.
 */
import type { Cancel } from '../../base/ports/runtime.ts'
import type { TombstoneTarget } from '../../store/range-tombstones.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { LoadResult } from './load-result.ts'

export interface LoadRules {
  /** False only if the origin certainly does not have the key. Such a key is not loaded. */
  mayExist(namespace: string, key: string): boolean
  /** False while changes from outside this mesh may still be in flight. A key filter must not deny any key then. */
  hasAllForeignChanges(): boolean
  /** True if the latest write of the key has not reached the origin yet, so that a load would return the old value. */
  isOriginWritePending(namespace: string, key: string): boolean
  /** Calls `onEnd` when the pending write has completed or the key has moved. Undefined if no write is pending. */
  whenWritten(namespace: string, key: string, onEnd: () => void): Cancel | undefined
  /**
   * Requests the value from outside this mesh, and calls `onEnd` with it, or with undefined if there is none. Returns
   * undefined if it makes no request.
   */
  requestFromOutside(target: RecordKey, onEnd: (result: LoadResult | undefined) => void): Cancel | undefined
  /** The maximum TTL of a value whose load began at `beganMs`. It is short if a database replica may have lagged. */
  ttlMsMax(target: TombstoneTarget, beganMs: number): number
}

export const PLAIN_LOADS: Readonly<LoadRules> = {
  mayExist: () => true,
  hasAllForeignChanges: () => true,
  isOriginWritePending: () => false,
  whenWritten: () => undefined,
  requestFromOutside: () => undefined,
  ttlMsMax: () => Number.POSITIVE_INFINITY
}
