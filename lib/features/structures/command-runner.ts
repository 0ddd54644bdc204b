/** Runs a command at the primary of its key: it reads the record, runs the pure function, and writes the result. */

import { compressed, withCompression } from '../../base/codec/compression.ts'
import { defaultCodec, type ValueCodec } from '../../base/codec/values.ts'
import { type Applied, type ChangeApplier, replyOnly } from '../../cache/primary/change-applier.ts'
import type { Change, ChangeOf, ChangeResult, MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { type Expiry, expiryFrom, expiryWithTags, expiryWithTtl, freshUntil } from '../../store/lifetime.ts'
import type { StoredRecord } from '../../store/record.ts'
import { type CommandQueue, SMALL_BYTES_MAX } from './command-queue.ts'
import { traitOf } from './commands.ts'
import { LiveValues } from './live-values.ts'
import { run, type Written } from './run.ts'

export interface CommandRunnerDeps extends Pick<Context, 'compressor' | 'meshClock' | 'random'> {
  readonly changeApplier: ChangeApplier
  readonly queue: Pick<CommandQueue, 'worked'>
}

export class CommandRunner {
  readonly #deps: CommandRunnerDeps
  readonly #codec: ValueCodec
  readonly #liveValues = new LiveValues()

  constructor(deps: CommandRunnerDeps) {
    this.#deps = deps
    this.#codec = withCompression(defaultCodec, deps.compressor, false)
  }

  apply(request: ChangeOf<'apply'>): Applied {
    const { namespace, key, command, arguments: given, bytesMax } = request
    const { compressor, meshClock, random, changeApplier, queue } = this.#deps
    const found = changeApplier.valueAt(request)
    // Clients compare times, and know only whole milliseconds.
    const wallOf = (ms: number): number => Math.round(meshClock.wallOf(ms))
    const live = found && this.#liveValues.take(found)
    const held = found && { bytes: found.bytes, codec: this.#codec, expiresAt: wallOf(freshUntil(found)), live }
    const terms = { now: wallOf(meshClock.now()), meshNow: meshClock.sinceUnixEpoch(), bytesMax, random }
    const { reply, refusal, change, live: after, workedBytes } = run(command, given, held, terms)
    queue.worked(workedBytes)
    const replyFor = (effect: MessageOf<'applied'>['effect'], stamp: number) =>
      ({ type: 'applied', effect, stamp, reply, refusal }) as const
    if (change === undefined) {
      if (found !== undefined) this.#liveValues.keep(found, found.stamp, after, found.bytes)
      return replyOnly(replyFor('none', found?.stamp ?? 0))
    }
    if (change === 'delete') {
      const tombstone = changeApplier.delete(request)
      return { reply: replyFor('deleted', tombstone.stamp), record: tombstone }
    }
    const expiry = this.#expiryAfter(request, change, found)
    const bytes = request.compress ? compressed(compressor, change.bytes) : change.bytes
    const excess = changeApplier.excess(namespace, key, bytes, expiry)
    if (excess !== undefined) return replyOnly(excess)
    const record = changeApplier.put(request, 'value', bytes, expiry)
    this.#liveValues.keep(request, record.stamp, after, bytes)
    return { reply: replyFor('written', record.stamp), record }
  }

  /** A command that changes only the lifetime keeps the tags. */
  #expiryAfter(
    { ttlMs, keep }: ChangeOf<'apply'>,
    { bytes, lifetime }: Written,
    found: StoredRecord | undefined
  ): Expiry {
    if (lifetime === 'kept' && found !== undefined) return expiryWithTags(found)
    const { meshClock } = this.#deps
    const nowMs = meshClock.now()
    const newTtlMs = typeof lifetime === 'number' ? lifetime - meshClock.wallOf(nowMs) : ttlMs
    return bytes === found?.bytes ? expiryWithTtl(found, nowMs, newTtlMs, keep) : expiryFrom(nowMs, newTtlMs, keep)
  }
}

/** True for the large reply of a command that only reads. The caller has checked that it has changed nothing. */
export function isLargeRead(change: Change, result: ChangeResult): boolean {
  if (change.type !== 'apply' || result.type !== 'applied') return false
  return result.reply.length > SMALL_BYTES_MAX && traitOf(change.command) !== 'readsOrWrites'
}
