/**
 * Writes of caches with a `writer`: they go to the origin first, or later (loads.md F7, F8).
 *
 *   through: fencing token from the primary ─▶ `writer` in this process ─▶ cached with the token ─▶ answer
 *              ├─ busy: another caller compares ─▶ again  ├─ failed ─▶ the key is left empty ─▶ ERR_MESH_WRITER
 *              └─ the version differs ─▶ false, nothing was written
 *   behind:  cached at the primary ─▶ answer; the primary writes it to the origin later
 *              ├─ busy: another caller has a token ─▶ again
 *              └─ the primary has no `writer`, or a comparison expects no row ─▶ through
 *
 * If this process has not declared a `writer`, the write goes to the cache alone.
 *
 * A failed `writer` leaves the key empty. A database may throw after its commit, and then the old value would be served
 * until its TTL expires. An empty key only costs a load. A call that commits after its timeout leaves the key empty again,
 * because a read may have loaded the old row meanwhile.
 *
 * If the origin has the value and the primary cannot be reached, the outcome is unknown. The fencing token then expires at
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

/** The pause before a caller asks again for a busy key. */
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
  /** After an abort, the caller does not ask for its key again. A write with a token goes on. */
  readonly signal: AbortSignal | undefined
}

export class OriginWrites {
  /** Write-throughs under way. If this member left them behind, their tokens would block their keys until they expire. */
  running = 0
  /** This member only waits for the running ones, and then closes. */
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

  /** A primary without a `writer` is not asked. If it crashed before its refusal, the outcome would be unknown. */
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

  /** Asks until the key is not busy any more. `ask` gives undefined while it is. */
  async #whenFree<T>(
    definition: CacheDefinition,
    key: string,
    { leftMs, signal }: Limits,
    ask: (leftMs: number) => Promise<T | undefined>
  ): Promise<T> {
    const { random, clock } = this.#deps
    for (let attempts = 0; attempts === 0 || leftMs() > 1; attempts++) {
      signal?.throwIfAborted()
      const askedMs = clock.monotonic()
      const reply = await ask(leftMs())
      if (reply !== undefined) return reply
      const pauseMs = Math.min(BUSY_PAUSE_MS_MIN * 2 ** attempts, BUSY_PAUSE_MS_MAX) * (0.5 + random.float() / 2)
      // Without time for its reply, a question would fail as if the primary were missing.
      const replyMs = Math.min(BUSY_PAUSE_MS_MIN + 2 * (clock.monotonic() - askedMs), BUSY_PAUSE_MS_MAX)
      if (leftMs() < pauseMs + replyMs) break
      await pause(clock, pauseMs)
    }
    throw keyIsBusy(definition, key)
  }

  /** The caller has its error already, so only the log can tell of a failure. */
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

/** A key without a value has no version. So only a load under the token shows whether another caller has made the row. */
function expectsNoRow(write: Write): boolean {
  return write.type === 'compareAndSet' && write.expectedStamp === 0
}

/** A write-through asks the primary twice. In between, it calls `writer`, and for a new row also the loader. */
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

/** The origin has the value, so no error may say that nothing was done. */
function unconfirmed({ name }: CacheDefinition, cause: unknown, isRepeatable: boolean): unknown {
  // This error says already that the write was made.
  if (!isMeshError(cause) || cause.code === 'ERR_MESH_BACKUPS') return cause
  return new MeshError(
    'ERR_MESH_TIMEOUT',
    `The writer of cache '${name}' has taken the write, but the cache has not confirmed it: ${cause.message}`,
    { cache: name, member: cause.member, cause, outcome: 'unknown', retryable: isRepeatable }
  )
}
