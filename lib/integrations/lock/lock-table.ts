/**
 * Locks and ticks as keys of the mesh. A lock is held by whoever has created its key, and its value names this owner.
 *
 * Each key has two backups, and a write waits for one of them. So a grant survives the crash of any one member, and a
 * member that hangs delays only the locks that it is primary of.
 *
 * The locks have a cache of their own, which never loads. Such a cache is evicted only while it is the largest one of a
 * full member. The ticks of `once` last much longer, so they are in a second cache.
 */
import { randomUUID } from 'node:crypto'
import { type Cache, isMeshError, type Mesh, MeshError, type Version } from '../../index.ts'
import { HeldLock } from './lease.ts'
import { pause } from './pause.ts'

/** This keeps the cache of the locks small, at about 150 bytes for each. */
const HELD_MAX = 10_000
/** A waiter that has crashed or given up delays the others for so long. */
const RESERVATION_TTL = '500ms'
const QUORUM_POLL_MS = 50
/** Other processes may run a tick while this one waits for them. If it waited for the whole TTL, it would run it again. */
const TICK_WAIT_SHARE_MAX = 1 / 2

const CACHE_OPTIONS = { ttl: '1m', backups: 2, backupAcks: 'quorum', near: false, regions: false } as const

/** The name of a lock, or the reservation for its next holder. */
type LockKey = string | readonly [name: string, kind: 'next']

/** The checked options of a call that may wait. */
export interface Terms {
  readonly ttlMs: number
  readonly waitMs: number
  readonly signal: AbortSignal | undefined
}

export class LockTable {
  readonly #mesh: Mesh
  readonly #locks: Cache<string, LockKey>
  readonly #ticks: Cache<string>
  #held = 0

  constructor(mesh: Mesh, name: string) {
    this.#mesh = mesh
    this.#locks = mesh.cache<string, LockKey>(name, CACHE_OPTIONS)
    this.#ticks = mesh.cache<string>(`${name}/once`, CACHE_OPTIONS)
  }

  /** Undefined if another owner has the lock. */
  async tryAcquire(name: string, ttlMs: number, signal?: AbortSignal): Promise<HeldLock | undefined> {
    if (this.#held >= HELD_MAX) throw tooManyLocks(name)
    // Each attempt has an owner of its own. So a late delete for a failed attempt cannot free a later grant.
    const owner = randomUUID()
    const requestedAtMs = performance.now()
    const version = await this.#create(name, owner, ttlMs, signal)
    if (version === false) return undefined
    const lock = new HeldLock(this.#mesh, {
      name,
      token: tokenOf(version),
      ttlMs,
      requestedAtMs,
      renew: () => this.#renew(name, owner, ttlMs),
      free: () => this.#free(name, owner)
    })
    // The quorum may have been lost while the grant was in flight, and that event is not repeated.
    const { hasQuorum } = this.#mesh
    if (hasQuorum && lock.isHeld) return this.#watched(lock)
    void lock.release()
    throw hasQuorum ? grantedTooLate(name, ttlMs) : quorumLost(name)
  }

  /**
   * True for the first caller with this name. It retries while there is no quorum. Any other error may come after the
   * write, so it ends the call.
   */
  async claimTick(name: string, { ttlMs, waitMs, signal }: Terms): Promise<boolean> {
    const deadlineMs = performance.now() + Math.min(waitMs, ttlMs * TICK_WAIT_SHARE_MAX)
    for (;;) {
      signal?.throwIfAborted()
      try {
        return (await this.#ticks.compareAndSet(name, null, this.#mesh.id, { ttl: ttlMs })) !== false
      } catch (error) {
        if (!isMeshError(error, 'ERR_MESH_NO_QUORUM')) throw error
        await pause(QUORUM_POLL_MS)
        // Checked after the pause, because this process may have stalled in it.
        if (performance.now() >= deadlineMs) throw error
      }
    }
  }

  /** The waiter whose turn is next, if there is one. Reservations serve only fairness, so they may be lost. */
  reservationOf(name: string, signal: AbortSignal): Promise<string | undefined> {
    return this.#locks.get([name, 'next'], { signal })
  }

  async reserve(name: string, waiter: string, signal: AbortSignal): Promise<void> {
    await this.#locks.set([name, 'next'], waiter, { ttl: RESERVATION_TTL, backupAcks: 0, signal })
  }

  cancelReservation(name: string): void {
    this.#locks
      .delete([name, 'next'])
      .catch(error => this.#mesh.reportFallback('the next waiter for a lock is delayed for a moment', error))
  }

  async #create(name: string, owner: string, ttlMs: number, signal?: AbortSignal): Promise<Version | false> {
    try {
      return await this.#locks.compareAndSet(name, null, owner, { ttl: ttlMs, signal })
    } catch (error) {
      if (mayBeWritten(error)) void this.#free(name, owner)
      throw error
    }
  }

  async #renew(name: string, owner: string, ttlMs: number): Promise<boolean> {
    let isOwner = false
    const keepIfOwner = (stored: string | undefined): string | undefined => {
      isOwner = stored === owner
      return isOwner ? owner : undefined
    }
    await this.#locks.update(name, keepIfOwner, { ttl: ttlMs })
    return isOwner
  }

  async #free(name: string, owner: string): Promise<void> {
    try {
      await this.#locks.apply(name, 'DELIFEQ', owner)
    } catch (error) {
      this.#mesh.reportFallback('a lock may stay taken until its ttl is over', error)
    }
  }

  /** Counts the lock, and gives it up with the quorum, before the other side of a split can grant it again. */
  #watched(lock: HeldLock): HeldLock {
    const stopWatching = this.#mesh.on('quorum', hasQuorum => {
      if (!hasQuorum) lock.lose('it has no quorum')
    })
    this.#held++
    lock.signal.addEventListener('abort', () => {
      this.#held--
      stopWatching()
    })
    return lock
  }
}

/** A later write of a key has a higher version, also after a takeover. */
function tokenOf(version: Version): number {
  return Number.parseInt(version, 36)
}

/** The reason of a signal is no `MeshError`, and says nothing about the write. */
function mayBeWritten(error: unknown): boolean {
  return !isMeshError(error) || error.outcome === 'unknown' || error.code === 'ERR_MESH_BACKUPS'
}

function grantedTooLate(name: string, ttlMs: number): MeshError {
  const message = `The mesh took longer to grant the lock '${name}' than its ttl of ${ttlMs} ms. Try again, or raise the ttl.`
  return new MeshError('ERR_MESH_TIMEOUT', message, { key: name })
}

function quorumLost(name: string): MeshError {
  const message = `This process has lost its quorum while it took the lock '${name}'. Try again when it reaches the other members.`
  return new MeshError('ERR_MESH_NO_QUORUM', message, { key: name })
}

function tooManyLocks(name: string): MeshError {
  const message = `This process holds ${HELD_MAX} locks already, which is the limit, so it cannot take '${name}'. Release each lock that tryAcquire returns.`
  return new MeshError('ERR_MESH_OVERLOADED', message, { key: name })
}
