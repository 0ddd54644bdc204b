/** Simulated members with locks. The locks have timers of their own, which `pass` moves along with the virtual time. */
import { onTestFinished, vi } from 'vitest'
import type { Mesh } from '../../../lib/index.ts'
import { createLocks, type Locks, type LocksOptions } from '../../../lib/integrations/lock.ts'
import { type Cluster, type ClusterOptions, cluster } from '../../../lib/testing.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

const STEP_MS = 10
const SETTLE_MS_MAX = 60_000

export class World {
  readonly t: Cluster
  readonly #options: LocksOptions
  readonly #locks = new WeakMap<Mesh, Locks>()

  private constructor(t: Cluster, options: LocksOptions) {
    this.t = t
    this.#options = options
  }

  static async of(size: number, options: LocksOptions = {}, overrides: Partial<ClusterOptions> = {}): Promise<World> {
    return World.#around(await formed(size, { seed: 116, ...overrides }), options)
  }

  /** Members that have started without finding each other. They do so after `t.heal()`. */
  static async apart(size: number, options: ClusterOptions): Promise<World> {
    const t = cluster(size, options)
    for (let i = 1; i < size; i++)
      t.cut(
        [i],
        times(i, earlier => earlier)
      )
    await t.until(Promise.all(times(size, i => mesh(t, i).ready({ members: 1 }))))
    return World.#around(t, {})
  }

  static #around(t: Cluster, options: LocksOptions): World {
    vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] })
    vi.spyOn(Math, 'random').mockReturnValue(0.5)
    onTestFinished(() => void vi.useRealTimers())
    return new World(t, options)
  }

  locks(index: number): Locks {
    const member = mesh(this.t, index)
    if (!this.#locks.has(member)) this.#locks.set(member, createLocks(member, this.#options))
    return this.#locks.get(member) as Locks
  }

  async pass(ms: number, afterStep = (): void => {}): Promise<void> {
    for (let passedMs = 0; passedMs < ms; passedMs += STEP_MS) {
      await this.t.run(STEP_MS)
      vi.advanceTimersByTime(STEP_MS)
      afterStep()
    }
  }

  async until<T>(promise: Promise<T>): Promise<T> {
    let isSettled = false
    const note = (): void => {
      isSettled = true
    }
    promise.then(note, note)
    for (let ms = 0; !isSettled && ms < SETTLE_MS_MAX; ms += STEP_MS) await this.pass(STEP_MS)
    if (!isSettled) throw new Error(`The promise has not settled within ${SETTLE_MS_MAX} ms.`)
    return promise
  }
}

export function sleep(ms: number): Promise<void> {
  return new Promise(resolve => setTimeout(resolve, ms))
}
