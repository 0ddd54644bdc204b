/**
 * A lock that this process holds: its renewals, and the moment at which it must count as lost.
 *
 * The primary of the key starts the TTL when it gets a request, and the holder starts it before it sends that request. So
 * the lease always ends for its holder first, and no two clocks are compared:
 *
 *   holder   ├─ request ──────────────── valid ───────────────┤ margin
 *   primary       ├────────────────────────── ttl ───────────────────────┤ free for others
 */
import { isMeshError, type Mesh, MeshError } from '../../index.ts'

/** The holder gives up this part of the TTL, for clocks that run at different speeds or are corrected. */
const MARGIN_SHARE = 0.05
/** So most of the TTL is left for a renewal that has to wait for a new primary. */
const RENEWALS_PER_TTL = 4
const RETRY_MS = 100

/** What the work under a lock gets. */
export interface Lease {
  /** The name of the lock. */
  readonly name: string
  /**
   * The fencing token: a safe integer that is higher for each later holder of this lock. Store it with what you write, and
   * let the database refuse a lower one. That stops a holder that has lost the lock without noticing.
   */
  readonly token: number
  /** Aborts when the lock is lost, with the reason `ERR_MESH_LOCK_LOST`, and when it is released. */
  readonly signal: AbortSignal
  /** Whether the lease is valid now. Unlike `signal`, it reads the clock, so it also notices a blocked event loop. */
  readonly isHeld: boolean
}

/** A lock that this process holds. With `await using`, it is released at the end of the scope. */
export interface Lock extends Lease, AsyncDisposable {
  /**
   * Frees the lock for others. It never fails: if the mesh cannot be reached, the lock expires after its `ttl`.
   *
   * @example
   * const lock = await locks.tryAcquire('import')
   * try {
   *   if (lock !== undefined) await importProducts(lock.signal)
   * } finally {
   *   await lock?.release()
   * }
   */
  release(): Promise<void>
}

/** A lock as the mesh has granted it. */
export interface Grant {
  readonly name: string
  readonly token: number
  readonly ttlMs: number
  /** When the request was sent, by `performance.now()`. */
  readonly requestedAtMs: number
  /** Starts the TTL again. False if the key has expired or has another owner. */
  renew(): Promise<boolean>
  /** Deletes the key if it still has this owner. It never rejects. */
  free(): Promise<void>
}

export class HeldLock implements Lock {
  readonly name: string
  readonly token: number
  readonly #mesh: Pick<Mesh, 'warn'>
  readonly #grant: Grant
  readonly #ended = new AbortController()
  readonly signal: AbortSignal = this.#ended.signal
  #validUntilMs = 0
  #expiry: NodeJS.Timeout | undefined
  #renewal: NodeJS.Timeout | undefined
  #renewalError: unknown
  #released: Promise<void> | undefined

  constructor(mesh: Pick<Mesh, 'warn'>, grant: Grant) {
    this.name = grant.name
    this.token = grant.token
    this.#mesh = mesh
    this.#grant = grant
    this.#extendFrom(grant.requestedAtMs)
  }

  get isHeld(): boolean {
    if (performance.now() >= this.#validUntilMs) this.#expire()
    return !this.signal.aborted
  }

  readonly release = (): Promise<void> => {
    this.#end(undefined)
    this.#released ??= this.#grant.free()
    return this.#released
  };

  [Symbol.asyncDispose](): Promise<void> {
    return this.release()
  }

  /** The key stays until `release` or its TTL, because the work may still be running. */
  lose(why: string, cause?: unknown): void {
    if (this.signal.aborted) return
    const message = `This process has lost the lock '${this.name}', because ${why}. Another process may hold it now.`
    this.#end(new MeshError('ERR_MESH_LOCK_LOST', message, { key: this.name, cause }))
    this.#mesh.warn('CACHEMESH_LOCK_LOST', message)
  }

  #extendFrom(requestedAtMs: number): void {
    const { ttlMs } = this.#grant
    const after = (untilMs: number, run: () => void) =>
      setTimeout(run, Math.max(0, untilMs - performance.now())).unref()
    this.#validUntilMs = requestedAtMs + ttlMs * (1 - MARGIN_SHARE)
    this.#renewalError = undefined
    clearTimeout(this.#expiry)
    this.#expiry = after(this.#validUntilMs, () => this.#expire())
    this.#renewal = after(requestedAtMs + ttlMs / RENEWALS_PER_TTL, () => void this.#renew())
  }

  async #renew(): Promise<void> {
    const requestedAtMs = performance.now()
    try {
      if (!this.isHeld) return
      if (!(await this.#grant.renew())) this.lose('the mesh no longer has its lease')
      // A lease that has lapsed here stays lost, even if the mesh has renewed it.
      else if (this.isHeld) this.#extendFrom(requestedAtMs)
    } catch (error) {
      this.#renewalError = error
      if (isMeshError(error, 'ERR_MESH_LEFT')) this.lose('it has left the mesh', error)
      else if (this.isHeld) this.#renewal = setTimeout(() => void this.#renew(), RETRY_MS).unref()
    }
  }

  #expire(): void {
    this.lose(`it could not renew the lease within its ttl of ${this.#grant.ttlMs} ms`, this.#renewalError)
  }

  #end(reason: MeshError | undefined): void {
    clearTimeout(this.#expiry)
    clearTimeout(this.#renewal)
    this.#ended.abort(reason)
  }
}
