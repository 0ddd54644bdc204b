/**
 * Removes expired records in the background, so that an idle or read-only store frees memory too. The timer runs once a
 * second, and every 20 ms while the store has a backlog of maintenance.
 */
import type { Cancel, Clock } from '../base/ports/runtime.ts'
import type { Store } from './store.ts'
import type { MeshClock } from './version.ts'

const SWEEP_MS = 1_000
const BEHIND_MS = 20

/** Starts the timer and returns a function that stops it. */
export function sweep(store: Store, clock: Clock, meshClock: MeshClock): Cancel {
  let cancel: Cancel
  const arm = (ms: number): void => {
    cancel = clock.after(ms, () => {
      store.expire(meshClock.now())
      arm(store.isBehind ? BEHIND_MS : SWEEP_MS)
    })
  }
  arm(SWEEP_MS)
  return () => cancel()
}
