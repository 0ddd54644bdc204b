/** `lead`: leader election. The leader is the holder of a lock, and the other candidates poll until it is free. */
import { once } from 'node:events'
import { type Awaitable, isMeshError, type Mesh } from '../../index.ts'
import { keepAliveDuring } from './keep-alive.ts'
import type { HeldLock, Lease } from './lease.ts'
import type { LockTable } from './lock-table.ts'
import { pause } from './pause.ts'

const POLL_MS = 250
/** A leader that has stepped down waits longer than the others poll, so that one of them takes over. */
const AFTER_TERM_MS = 1_000

/** This process as a candidate for leader. */
export interface Leadership extends AsyncDisposable {
  /** True while this process is the leader. */
  readonly isLeader: boolean
  /**
   * Withdraws this process. If it is the leader, this aborts the signal of the work, waits until the work has settled,
   * and releases the lock. `mesh.leave()` does the same, but does not wait for the work. So call this first, and
   * another process takes over at once. The work itself must not await it.
   *
   * @example
   * const leadership = locks.lead('outbox', ({ signal }) => relayOutbox(signal))
   * process.once('SIGTERM', async () => {
   *   await leadership.stop()
   *   await mesh.leave()
   * })
   */
  stop(): Promise<void>
}

interface Office {
  readonly name: string
  readonly work: (lease: Lease) => Awaitable<unknown>
  readonly ttlMs: number
}

export class Election implements Leadership {
  readonly #mesh: Mesh
  readonly #table: LockTable
  readonly #office: Office
  readonly #stopping = new AbortController()
  readonly #stopped: Promise<void>
  #lock: HeldLock | undefined

  constructor(mesh: Mesh, table: LockTable, office: Office) {
    this.#mesh = mesh
    this.#table = table
    this.#office = office
    this.#stopped = this.#campaign()
  }

  get isLeader(): boolean {
    return this.#lock?.isHeld === true
  }

  readonly stop = (): Promise<void> => {
    this.#stopping.abort()
    return this.#stopped
  };

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop()
  }

  async #campaign(): Promise<void> {
    const { signal } = this.#stopping
    const stopWatching = this.#mesh.on('view', () => {
      if (this.#mesh.state !== 'ready') this.#stopping.abort()
    })
    // A leader may wait for nothing but the end of its term, and the timers of its lease are unreferenced.
    await keepAliveDuring(async () => {
      while (!signal.aborted && this.#mesh.state === 'ready') {
        const lock = await this.#tryAcquire()
        if (lock !== undefined) await this.#serve(lock)
        await pause(lock === undefined ? POLL_MS : AFTER_TERM_MS, signal)
      }
    })
    stopWatching()
  }

  async #tryAcquire(): Promise<HeldLock | undefined> {
    const { name, ttlMs } = this.#office
    try {
      return await this.#table.tryAcquire(name, ttlMs)
    } catch (error) {
      // The mesh itself warns of a missing quorum, which can last for hours.
      if (isMeshError(error, 'ERR_MESH_NO_QUORUM')) return undefined
      if (this.#mesh.state === 'ready') this.#mesh.reportFallback('this process tries again to become a leader', error)
      return undefined
    }
  }

  /** After `stop`, the lease is still renewed until the work has settled. So the next leader never overlaps with it. */
  async #serve(lock: HeldLock): Promise<void> {
    const term = new AbortController()
    const endTerm = (): void => term.abort(lock.signal.reason)
    for (const { signal } of [lock, this.#stopping]) signal.addEventListener('abort', endTerm, { signal: term.signal })
    this.#lock = lock
    try {
      if (!this.#stopping.signal.aborted && lock.isHeld) await this.#work(lock, term.signal)
    } finally {
      this.#lock = undefined
      await lock.release()
    }
  }

  async #work(lock: HeldLock, signal: AbortSignal): Promise<void> {
    const { name, work } = this.#office
    try {
      await work(leaseWith(lock, signal))
      if (!signal.aborted) await once(signal, 'abort')
    } catch (error) {
      // Many functions answer an aborted signal by throwing.
      if (signal.aborted && (error === signal.reason || (error as Error | undefined)?.name === 'AbortError')) return
      const why = error instanceof Error ? (error.stack ?? error.message) : String(error)
      this.#mesh.warn(
        'CACHEMESH_LEADER_FAILED',
        `The work of the leader '${name}' has failed, so it steps down: ${why}`,
        name
      )
    }
  }
}

function leaseWith(lock: HeldLock, signal: AbortSignal): Lease {
  return {
    name: lock.name,
    token: lock.token,
    signal,
    get isHeld() {
      return lock.isHeld
    }
  }
}
