/**
 * An extension point: the questions that a primary asks before it loads a key. A feature may answer some of them
 * (`member/feature.ts`). Without one, every missing key is loaded from the origin at once.
 */
import type { Cancel } from '../../base/ports/runtime.ts'
import type { TombstoneTarget } from '../../store/range-tombstones.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { LoadResult } from './load-result.ts'

export interface LoadRules {
  /** False only for a key that the origin does not have. It is not loaded. */
  mayExist(namespace: string, key: string): boolean
  /** False while changes from outside of this mesh may still be on their way. No key may be denied then. */
  isInformed(): boolean
  /** The origin does not have the last write of the key yet. A load would bring back the old value. */
  isOriginWritePending(namespace: string, key: string): boolean
  /** Calls `onEnd` when that is over, or when the key has moved. Undefined if no write is pending. */
  whenWritten(namespace: string, key: string, onEnd: () => void): Cancel | undefined
  /** Looks for the value outside of this mesh. `onEnd` gets undefined if there is none. Undefined if it does not look. */
  askOutside(target: RecordKey, onEnd: (result: LoadResult | undefined) => void): Cancel | undefined
  /** The longest TTL of a value whose load began at `beganMs`. A replica of a database may lag behind. */
  ttlMsMax(target: TombstoneTarget, beganMs: number): number
}

export const PLAIN_LOADS: Readonly<LoadRules> = {
  mayExist: () => true,
  isInformed: () => true,
  isOriginWritePending: () => false,
  whenWritten: () => undefined,
  askOutside: () => undefined,
  ttlMsMax: () => Number.POSITIVE_INFINITY
}
