/**
 * `cachemesh/lock`: distributed locks, leader election, and cron ticks that run in one process only.
 *
 *   const locks = createLocks(mesh)
 *   await locks.using('report', ({ signal, token }) => writeReport(signal, token))
 *
 * A lock is a lease: a key with a TTL, which its holder renews. The holder loses it if it stalls for longer than the TTL,
 * or loses the quorum of the mesh. So the work gets a signal and a fencing token.
 */
import type { Awaitable, Duration, Mesh } from '../index.ts'
import { Election, type Leadership } from './lock/election.ts'
import { keepAliveDuring } from './lock/keep-alive.ts'
import type { Lease, Lock } from './lock/lease.ts'
import { LockTable } from './lock/lock-table.ts'
import { checkCall, checkOptions, durationMs, LEASE, signalOf, TICK, WAIT } from './lock/options.ts'
import { Waiters } from './lock/waiters.ts'
import { checkMesh } from './shared/check-mesh.ts'

export type { Leadership, Lease, Lock }

export interface LeaseOptions {
  /**
   * How long a lease lasts without a renewal, from '1s' to '1d'. Others wait so long for the lock of a process that has
   * crashed, and a process that stalls for so long loses its lock. Default '10s'.
   */
  readonly ttl?: Duration | undefined
}

export interface LocksOptions extends LeaseOptions {
  /** The name of the cache that holds the locks. The ticks of `once` are in `<name>/once`. Default 'locks'. */
  readonly name?: string | undefined
}

export interface UsingOptions extends LeaseOptions {
  /** How long to wait for the lock. After that, the call fails with `ERR_MESH_LOCK_TIMEOUT`. Default '30s'. */
  readonly wait?: Duration | undefined
  /** Cancels the wait. It has no effect once the work has begun. */
  readonly signal?: AbortSignal | undefined
}

export interface OnceOptions {
  /** How long the mesh remembers that the tick has run. Default '1h'. */
  readonly ttl?: Duration | undefined
  /**
   * How long to wait for a quorum. After that, the call fails with `ERR_MESH_NO_QUORUM`. It never waits for more
   * than half of the `ttl`. Default '30s'.
   */
  readonly wait?: Duration | undefined
  /** Cancels the wait. It has no effect once the tick is being claimed. */
  readonly signal?: AbortSignal | undefined
}

/**
 * The locks of a mesh. Each lock is a lease that its holder renews. A holder that stalls can lose it, so the work
 * receives an abort signal and a fencing token.
 *
 * Both sides of a network partition can grant a lock, unless the mesh has a `witness` or `minMembers`. A process without
 * a quorum then gives up its locks at once. `using`, `once` and `lead` wait for the quorum, and `tryAcquire` fails.
 */
export interface Locks {
  /**
   * Waits for the lock, runs `work`, and releases the lock when `work` has settled. Returns the result of `work`.
   * Callers in one process get the lock in the order of their calls. A lock is not reentrant.
   *
   * @throws `ERR_MESH_LOCK_TIMEOUT` if the lock was not acquired within `wait`. The work has not run.
   * @example
   * await locks.using('import', ({ signal, token }) => importProducts(signal, token), { wait: '1m' })
   */
  using<T>(name: string, work: (lease: Lease) => Awaitable<T>, options?: UsingOptions): Promise<T>
  /**
   * Takes the lock if it is free, and returns undefined otherwise. The lock renews itself until you release it.
   *
   * @throws `ERR_MESH_NO_QUORUM` if this process has no quorum.
   * @example
   * await using lock = await locks.tryAcquire('import')
   * if (lock !== undefined) await importProducts(lock.signal)
   */
  tryAcquire(name: string, options?: LeaseOptions): Promise<Lock | undefined>
  /**
   * Makes this process a candidate for leader. `work` is called each time that it becomes the leader, and must stop
   * what it has started when the `signal` of the lease aborts. The process stays the leader even if `work` returns. If
   * `work` throws, it logs a warning and steps down, and is a candidate again a second later.
   *
   * @example
   * const leadership = locks.lead('outbox', ({ signal }) => relayOutbox(signal))
   */
  lead(name: string, work: (lease: Lease) => Awaitable<unknown>, options?: LeaseOptions): Leadership
  /**
   * Runs `work` in only one of the processes that call this with the same name, which should contain the time of the
   * tick. Returns true in that process, when `work` has finished, and false in the others. If `work` fails, or its
   * process crashes, no other process runs it instead.
   *
   * @throws `ERR_MESH_NO_QUORUM` if this process still has no quorum after `wait`.
   * @example
   * // Every process runs this from its daily cron job.
   * const day = new Date().toISOString().slice(0, 10)
   * await locks.once(`cleanup:${day}`, () => db.query('DELETE FROM carts WHERE expires_at < now()'), { ttl: '1d' })
   */
  once(name: string, work: () => Awaitable<unknown>, options?: OnceOptions): Promise<boolean>
}

/**
 * Returns the locks of a mesh. All processes that use the same `name` share them.
 *
 * @example
 * import { createLocks } from 'cachemesh/lock'
 *
 * const locks = createLocks(mesh)
 * await locks.using('migrate', () => db.query('SELECT migrate()')) // one process at a time
 */
export function createLocks(mesh: Mesh, options?: LocksOptions): Locks {
  checkMesh(mesh)
  const given = checkOptions('createLocks', options, ['name', 'ttl'])
  const defaultTtlMs = durationMs(LEASE, given.ttl)
  const table = new LockTable(mesh, given.name ?? 'locks')
  const waiters = new Waiters(table)
  const ttlMsOf = (ttl: Duration | undefined): number => durationMs(LEASE, ttl ?? defaultTtlMs)
  return {
    async using(name, work, options) {
      const { ttl, wait, signal } = checkCall('using', { name, work }, options, ['ttl', 'wait', 'signal'])
      const terms = { ttlMs: ttlMsOf(ttl), waitMs: durationMs(WAIT, wait), signal: signalOf(signal) }
      return await waiters.run(name, work, terms)
    },
    async tryAcquire(name, options) {
      const { ttl } = checkCall('tryAcquire', { name }, options, ['ttl'])
      return await table.tryAcquire(name, ttlMsOf(ttl))
    },
    lead(name, work, options) {
      const { ttl } = checkCall('lead', { name, work }, options, ['ttl'])
      return new Election(mesh, table, { name, work, ttlMs: ttlMsOf(ttl) })
    },
    async once(name, work, options) {
      const { ttl, wait, signal } = checkCall('once', { name, work }, options, ['ttl', 'wait', 'signal'])
      const terms = { ttlMs: durationMs(TICK, ttl), waitMs: durationMs(WAIT, wait), signal: signalOf(signal) }
      const isClaimed = await table.claimTick(name, terms)
      if (isClaimed) await keepAliveDuring(work)
      return isClaimed
    }
  }
}
