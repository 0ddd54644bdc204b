/**
 * The caller's side of write-through and write-behind, for caches with a `writer` (loads.md F7, F8).
 *
 *   through: fencing token from the primary ─▶ `writer` in this process ─▶ cached with the token ─▶ answer
 *              ├─ busy: another caller compares ─▶ retry  ├─ failed ─▶ the key is left empty ─▶ ERR_MESH_WRITER
 *              └─ the version differs ─▶ false, nothing was written
 *   behind:  cached at the primary ─▶ answer; the primary writes it to the origin later
 *              ├─ busy: another caller has a token ─▶ retry
 *              └─ the primary has no `writer`, or a comparison expects no row ─▶ through
 *
 * If this process has not declared a `writer`, the write goes to the cache alone.
 *
 * A failed `writer` leaves the key empty, because a database may throw after its commit, and the old value would then
 * be served until its TTL expires. An empty key only costs a load. A call that commits after its timeout empties the
 * key again, because a read may have loaded the old row meanwhile.
 *
 * If the origin has the value but the primary is unreachable, the outcome is unknown. The fencing token then expires at
 * the primary, and the key is left empty.
 */
import { defaultTimeoutMs } from '../../api/call-options.ts'
import type { StorableWrite as Write } from '../../api/feature-calls.ts'
import { readOptionsOf, removeOf } from '../../api/requests.ts'
import { pause } from '../../base/async.ts'
import { decodeKey } from '../../base/codec/keys.ts'
import { isMeshError, MeshError } from '../../base/errors.ts'
import { overloaded } from '../../cache/client/call-errors.ts'
import type { CallLimits, ReadCoalescer } from '../../cache/client/read-coalescer.ts'
import type { WriteClient } from '../../cache/client/write.ts'
import { type ChangeOf, type MessageOf, OUTRIGHT, type ReplyTo } from '../../cluster/rpc/messages.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { FencingTokens } from './fencing-tokens.ts'
import { callWriter } from './write-behind.ts'

/** Backoff before a caller retries a busy key. */
const BUSY_PAUSE_MS_MIN = 5
const BUSY_PAUSE_MS_MAX = 100
/** The reply to a comparison if the key has another version. */
const DIFFERS: MessageOf<'compared'> = { type: 'compared', done: false, stamp: 0 }

export interface OriginWritesDeps
  extends Pick<
    Context,
    'clock' | 'random' | 'stats' | 'topology' | 'tracing' | 'throttledLog' | 'timeoutMs' | 'versions'
  > {
  readonly readCoalescer: Pick<ReadCoalescer, 'read'>
  readonly tokens: Pick<FencingTokens, 'end'>
  readonly writeClient: WriteClient
}

type IssuedToken = MessageOf<'tokenIssued'>

interface Limits {
  readonly leftMs: () => number
  /** An abort stops the retries for a busy key. A write that already has its token continues. */
  readonly signal: AbortSignal | undefined
}

export class OriginWrites {
  /** Write-throughs in flight. A leaving member waits for them, or their tokens would block keys until they expire. */
  running = 0
  /** True once this member is about to close, and starts no further write-through. */
  isClosing = false
  readonly #deps: OriginWritesDeps

  constructor(deps: OriginWritesDeps) {
    this.#deps = deps
  }

  async run<W extends Write>(
    definition: CacheDefinition,
    write: W,
    { timeoutMs, signal }: CallLimits
  ): Promise<ReplyTo<W>> {
    const { clock, writeClient } = this.#deps
    const beganMs = clock.monotonic()
    const callMs = defaultTimeoutMs(this.#deps.timeoutMs)
    const limitsOf = (defaultMs: number): Limits => ({
      leftMs: () => Math.max(1, beganMs + (timeoutMs ?? defaultMs) - clock.monotonic()),
      signal
    })
    const through = () => this.#through(definition, write, limitsOf(throughMs(definition, write, callMs)))
    if (definition.writeBehind === undefined || expectsNoRow(write) || !this.#mayHaveQueue(write)) return through()
    const queued: Write & { origin: 'behind' } = { ...write, origin: 'behind' }
    const reply = await this.#whenFree(definition, write.key, limitsOf(callMs), async leftMs => {
      const reply = await writeClient.run(definition, queued, leftMs)
      return reply.type === 'keyBusy' ? undefined : reply
    })
    return reply.type === 'noQueue' ? through() : (reply as ReplyTo<W>)
  }

  /**
   * No write-behind is sent to a primary without a `writer`: if it crashed before refusing, the outcome would be
   * unknown.
   */
  #mayHaveQueue({ namespace, key }: Write): boolean {
    const primary = this.#deps.topology.primaryOfKey(namespace, key)
    return primary === undefined || this.#deps.versions.hasWriter(namespace, primary)
  }

  async #through<W extends Write>(definition: CacheDefinition, write: W, limits: Limits): Promise<ReplyTo<W>> {
    if (this.isClosing) throw memberIsClosing(definition)
    const { topology, tokens } = this.#deps
    const viewHash = topology.viewHash()
    let issued: IssuedToken | undefined
    this.running++
    try {
      issued = await this.#takeToken(definition, write, limits)
      // Only a comparison can get no token.
      if (issued === undefined) return DIFFERS as never
      const { fencingToken, stamp } = issued
      return await this.#withToken(definition, { ...write, origin: 'through', fencingToken }, stamp, limits)
    } finally {
      this.running--
      const { namespace, key } = write
      // The view is the same again if the issuer has joined and left meanwhile.
      const hasStayed = topology.viewHash() === viewHash && topology.primaryOfKey(namespace, key) === issued?.issuer
      if (issued !== undefined && !hasStayed)
        tokens.end(issued.issuer, { type: 'tokenOver', namespace, key, fencingToken: issued.fencingToken })
    }
  }

  async #withToken<W extends Write>(
    definition: CacheDefinition,
    write: W,
    stamp: number,
    { leftMs }: Limits
  ): Promise<ReplyTo<W>> {
    let isWritten = false
    try {
      if (expectsNoRow(write) && (await this.#hasRow(definition, write, leftMs()))) return DIFFERS as never
      const row = { key: write.key, bytes: bytesOf(write), stamp }
      const writerMs = Math.min(definition.writerTimeoutMs, leftMs())
      const onLateEnd = (): void => this.#invalidate(definition, write.key)
      const writerError = await callWriter(this.#deps, definition, row, writerMs, onLateEnd).failed
      if (writerError !== undefined) throw writerError
      isWritten = true
    } finally {
      if (!isWritten) await this.#leaveEmpty(definition, write, leftMs())
    }
    try {
      return await this.#deps.writeClient.run(definition, write, leftMs())
    } catch (error) {
      throw unconfirmed(definition, error, write.type !== 'compareAndSet')
    }
  }

  async #hasRow(definition: CacheDefinition, write: Write, timeoutMs: number): Promise<boolean> {
    const target = { definition, key: decodeKey(write.key), encodedKey: write.key }
    const request = { ...target, ...readOptionsOf(definition), freshness: 'refresh', isExact: true } as const
    const limits = { signal: undefined, timeoutMs, beganMs: this.#deps.clock.monotonic() }
    return (await this.#deps.readCoalescer.read(request, limits))?.negative === false
  }

  /** Undefined if the key had another version. */
  async #takeToken(definition: CacheDefinition, write: Write, limits: Limits): Promise<IssuedToken | undefined> {
    const issued = await this.#whenFree(definition, write.key, limits, async leftMs => {
      const reply = await this.#deps.writeClient.run(definition, tokenRequest(write, leftMs), leftMs)
      return reply.state === 'busy' ? undefined : reply
    })
    if (issued.state === 'full') throw overloaded(definition)
    return issued.state === 'open' ? issued : undefined
  }

  /** Retries with backoff until the key is no longer busy. `attempt` returns undefined while it is. */
  async #whenFree<T>(
    definition: CacheDefinition,
    key: string,
    { leftMs, signal }: Limits,
    attempt: (leftMs: number) => Promise<T | undefined>
  ): Promise<T> {
    const { random, clock } = this.#deps
    for (let attempts = 0; attempts === 0 || leftMs() > 1; attempts++) {
      signal?.throwIfAborted()
      const sentMs = clock.monotonic()
      const reply = await attempt(leftMs())
      if (reply !== undefined) return reply
      const pauseMs = Math.min(BUSY_PAUSE_MS_MIN * 2 ** attempts, BUSY_PAUSE_MS_MAX) * (0.5 + random.float() / 2)
      // An attempt without enough time for its reply would fail as if the primary were unreachable.
      const replyMs = Math.min(BUSY_PAUSE_MS_MIN + 2 * (clock.monotonic() - sentMs), BUSY_PAUSE_MS_MAX)
      if (leftMs() < pauseMs + replyMs) break
      await pause(clock, pauseMs)
    }
    throw keyIsBusy(definition, key)
  }

  /** The caller already has its error, so a failure here can only be logged. */
  #invalidate(definition: CacheDefinition, key: string): void {
    const { writeClient, timeoutMs, throttledLog } = this.#deps
    const remove = removeOf(definition, decodeKey(key), undefined)
    writeClient.run(definition, remove, defaultTimeoutMs(timeoutMs)).catch((err: unknown) => {
      const message = `a call of the writer of cache '${definition.name}' settled late, and the mesh has not confirmed that its key is dropped: it may still serve the old value`
      throttledLog.warn(
        { err, type: `late origin writes of ${definition.name}`, code: 'CACHEMESH_LATE_ORIGIN_WRITE' },
        message
      )
    })
  }

  /** If this fails too, the token expires at the primary, with the same effect. */
  async #leaveEmpty(definition: CacheDefinition, write: Write, leftMs: number): Promise<void> {
    const { namespace, key, backups, backupAcks, origin, fencingToken } = write
    const target = { namespace, key, backups, backupAcks, origin, fencingToken }
    try {
      await this.#deps.writeClient.run(definition, { type: 'remove', ...target, ...OUTRIGHT }, leftMs)
    } catch (error) {
      if (!isMeshError(error)) throw error
    }
  }
}

/** Undefined for a delete. */
export function bytesOf(write: Write): Uint8Array | undefined {
  return write.type === 'remove' ? undefined : write.bytes
}

/** A key without a value has no version, so only a load under the token shows whether the row exists by now. */
function expectsNoRow(write: Write): boolean {
  return write.type === 'compareAndSet' && write.expectedStamp === 0
}

/** A write-through sends two requests to the primary. In between it calls `writer`, and for a new row the loader. */
function throughMs({ writerTimeoutMs, loadTimeoutMs }: CacheDefinition, write: Write, callMs: number): number {
  return writerTimeoutMs + Math.max(2 * callMs, expectsNoRow(write) ? loadTimeoutMs : 0)
}

function tokenRequest(write: Write, lifeMs: number): ChangeOf<'issueToken'> {
  const { namespace, key } = write
  const exclusive = write.type === 'compareAndSet'
  return { type: 'issueToken', namespace, key, exclusive, expectedStamp: exclusive ? write.expectedStamp : 0, lifeMs }
}

function keyIsBusy({ name }: CacheDefinition, key: string): MeshError {
  return new MeshError(
    'ERR_MESH_CONFLICT',
    `Other callers were writing this key to the origin until the write to cache '${name}' timed out. Nothing was changed. Try again, or raise timeout.`,
    { cache: name, key: String(decodeKey(key)) }
  )
}

function memberIsClosing({ name }: CacheDefinition): MeshError {
  return new MeshError(
    'ERR_MESH_LEFT',
    `This member is leaving the mesh, and begins no more calls of the writer of cache '${name}'. Nothing was changed. Call leave() after the last write.`,
    { cache: name }
  )
}

/** The origin has the value, so the error must not claim that nothing was written. */
function unconfirmed({ name }: CacheDefinition, cause: unknown, isRepeatable: boolean): unknown {
  // `ERR_MESH_BACKUPS` already states that the write was applied.
  if (!isMeshError(cause) || cause.code === 'ERR_MESH_BACKUPS') return cause
  return new MeshError(
    'ERR_MESH_TIMEOUT',
    `The writer of cache '${name}' has taken the write, but the cache has not confirmed it: ${cause.message}`,
    { cache: name, member: cause.member, cause, outcome: 'unknown', retryable: isRepeatable }
  )
}
