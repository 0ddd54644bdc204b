/**
 * The writes of one cache, from a key and its value to the reply of the primary. A cache with a `writer` also writes to
 * the origin (`sendWrite`).
 */
import { awaited } from '../../base/async.ts'
import { decodeKey, type Key } from '../../base/codec/keys.ts'
import { isLarge, release } from '../../base/memory.ts'
import { traced } from '../../base/ports/tracing.ts'
import type { CallTracker } from '../../cache/client/call-tracker.ts'
import type { WriteClient } from '../../cache/client/write.ts'
import { changeBytes } from '../../cluster/rpc/frame.ts'
import type { ChangeOf } from '../../cluster/rpc/messages.ts'
import type { CacheDefinition, Version } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { versionText } from '../../store/version.ts'
import {
  type CallOptions,
  type DeleteOptions,
  encodeKeys,
  type InvalidateOptions,
  runCall,
  type SetOptions,
  withRemainingTtl
} from '../call-options.ts'
import { type FeatureCalls, sendWrite } from '../feature-calls.ts'
import { compareOf, delayedWrite, invalidationOf, removeOf, writeOf } from '../requests.ts'
import { allOrPartial, fulfilled, inBatches } from './many-keys.ts'

type Write = ChangeOf<'write'>
type Written = { readonly stamp: number }

export interface CacheWriterDeps extends Pick<Context, 'clock' | 'tracing' | 'timeoutMs' | 'topology'> {
  readonly writeClient: WriteClient
  readonly calls: FeatureCalls
  readonly callTracker: CallTracker
}

/** A key with its new value. */
export interface NewValue {
  readonly key: Key
  readonly value: unknown
  readonly options: SetOptions | undefined
}

export class CacheWriter {
  readonly #name: string
  readonly #deps: CacheWriterDeps

  constructor(name: string, deps: CacheWriterDeps) {
    this.#name = name
    this.#deps = deps
  }

  /** This may throw synchronously: it is not an async function, which would slow down every call. */
  set(definition: CacheDefinition, key: Key, value: unknown, options: SetOptions | undefined): Promise<Version> {
    const write = writeOf(definition, key, value, withRemainingTtl(options, this.#deps.clock))
    const isTraced = this.#deps.tracing.set.hasSubscribers
    return isTraced ? this.#tracedSet(definition, key, write, options) : this.#set(definition, write, options)
  }

  setMany(
    definition: CacheDefinition,
    newValues: readonly NewValue[],
    options: CallOptions | undefined
  ): Promise<void> {
    const { clock, callTracker } = this.#deps
    // All entries are encoded before the first write. So one bad entry fails the whole call, and nothing is written.
    const writes = newValues.map(({ key, value, options: setOptions }) => ({
      write: writeOf(definition, key, value, withRemainingTtl(setOptions, clock)),
      setOptions
    }))
    // Two calls of `writer` for one key would race, so only its last entry is written.
    const lastOf = new Map<string, (typeof writes)[number]>()
    for (const each of writes) lastOf.set(each.write.key, each)
    return this.#tracedMany('set', lastOf.size, async () => {
      const begin = ({ write, setOptions }: (typeof writes)[number]): Written | Promise<Written> => {
        this.#checkMayContinue(options)
        return this.#write(definition, delayedWrite(definition, write, setOptions, clock), setOptions)
      }
      const work = inBatches(definition, [...lastOf.values()], begin, ({ write }) => changeBytes({ change: write }))
      const settled = await callTracker.track(awaited(work))
      options?.signal?.throwIfAborted()
      if (settled.every(({ status }) => status === 'fulfilled')) {
        for (const { write } of writes) if (isLarge(write.bytes)) release(write.bytes)
        return
      }
      // The error has the positions of the given entries.
      const outcomeOf = new Map([...lastOf.keys()].map((key, place) => [key, settled[place]]))
      const outcomes = writes.map(({ write }) => outcomeOf.get(write.key) as (typeof settled)[number])
      allOrPartial(outcomes, this.#name, fulfilled, versionText)
    })
  }

  async compareAndSet(
    definition: CacheDefinition,
    expected: Version | null,
    { key, value, options }: NewValue
  ): Promise<Version | false> {
    const compare = compareOf(definition, key, expected, value, withRemainingTtl(options, this.#deps.clock))
    const reply = await this.#traced('set', key, () => awaited(sendWrite(this.#deps, definition, compare, options)))
    if (reply.done) definition.counters.writes++
    return reply.done && (versionText(reply) as Version)
  }

  delete(definition: CacheDefinition, key: Key, options: DeleteOptions | undefined): Promise<boolean> {
    return this.#traced('delete', key, () => this.#delete(definition, key, options))
  }

  deleteMany(
    definition: CacheDefinition,
    keys: readonly Key[],
    options: DeleteOptions | undefined
  ): Promise<boolean[]> {
    const encodedKeys = encodeKeys(keys, 'deleteMany', this.#name)
    return this.#removeMany(definition, encodedKeys, options, key => this.#delete(definition, key, options))
  }

  /** The origin has the change already, so `writer` is not called. */
  invalidate(definition: CacheDefinition, key: Key, options: InvalidateOptions | undefined): Promise<boolean> {
    const remove = invalidationOf(definition, key, options)
    return this.#traced('delete', key, () => this.#remove(definition, remove, options, false))
  }

  invalidateMany(
    definition: CacheDefinition,
    keys: readonly Key[],
    options: DeleteOptions | undefined
  ): Promise<boolean[]> {
    const encodedKeys = encodeKeys(keys, 'invalidateMany', this.#name)
    const invalidate = (key: Key) => this.#remove(definition, removeOf(definition, key, options), options, false)
    return this.#removeMany(definition, encodedKeys, options, invalidate)
  }

  /** Takes encoded keys, because the caller may change its array before the later batches begin. */
  #removeMany(
    definition: CacheDefinition,
    encodedKeys: string[],
    options: DeleteOptions | undefined,
    removeOne: (key: Key) => Promise<boolean>
  ): Promise<boolean[]> {
    const remove = (key: string): Promise<boolean> => {
      this.#checkMayContinue(options)
      return removeOne(decodeKey(key))
    }
    return this.#tracedMany('delete', encodedKeys.length, async () => {
      const settled = await this.#deps.callTracker.track(inBatches(definition, encodedKeys, remove, key => key.length))
      options?.signal?.throwIfAborted()
      return allOrPartial(settled, this.#name, fulfilled)
    })
  }

  #tracedSet(definition: CacheDefinition, key: Key, write: Write, options: SetOptions | undefined): Promise<Version> {
    return this.#traced('set', key, () => this.#set(definition, write, options))
  }

  #set(definition: CacheDefinition, write: Write, options: SetOptions | undefined): Promise<Version> {
    const written = this.#write(definition, write, options)
    const end = isLarge(write.bytes) ? releasing(write.bytes) : versionText
    const version = 'stamp' in written ? Promise.resolve(end(written)) : awaited(written).then(end)
    return version as Promise<Version>
  }

  /** Returns synchronously if this member could apply the write alone. The caller marks its wait as `awaited`. */
  #write(definition: CacheDefinition, write: Write, options: SetOptions | undefined): Written | Promise<Written> {
    const mayBeNow = options?.signal === undefined && definition.writer === undefined
    const made = mayBeNow ? this.#deps.writeClient.tryWriteSync(definition, write) : undefined
    definition.counters.writes++
    return made ?? sendWrite(this.#deps, definition, write, options)
  }

  /** A soft delete does not call `writer`, because it only causes the value to be reloaded from the origin. */
  #delete(definition: CacheDefinition, key: Key, options: DeleteOptions | undefined): Promise<boolean> {
    const remove = removeOf(definition, key, options)
    return this.#remove(definition, remove, options, !remove.soft)
  }

  async #remove(
    definition: CacheDefinition,
    remove: ChangeOf<'remove'>,
    options: CallOptions | undefined,
    isForOrigin: boolean
  ): Promise<boolean> {
    definition.counters.deletes++
    const { timeoutMs, writeClient } = this.#deps
    const reply = isForOrigin
      ? awaited(sendWrite(this.#deps, definition, remove, options))
      : runCall(timeoutMs, options, ms => writeClient.run(definition, remove, ms))
    return (await reply).existed
  }

  /** Checked before later keys of a call, which are refused for the same reasons as a new call. */
  #checkMayContinue(options: CallOptions | undefined): void {
    options?.signal?.throwIfAborted()
    this.#deps.topology.checkServing()
  }

  #traced<T>(call: 'set' | 'delete', key: Key, work: () => Promise<T>): Promise<T> {
    const context = () => ({ cache: this.#name, key: String(key) })
    return traced(this.#deps.tracing[call], context, work)
  }

  #tracedMany<T>(call: 'set' | 'delete', keys: number, work: () => Promise<T>): Promise<T> {
    return traced(this.#deps.tracing[call], () => ({ cache: this.#name, keys }), work)
  }
}

/** Completes the `set` of a large value. The store and the queue of write-behind have copies by then. */
function releasing(bytes: Uint8Array): (written: Written) => string {
  return written => {
    release(bytes)
    return versionText(written)
  }
}
