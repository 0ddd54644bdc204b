/**
 * `transaction`: several commands on one key, which take effect together. They run here on a copy of the value, and the
 * result is written if no other write came first. Otherwise they run again (`update.ts`).
 */

import type { CallOptions } from '../../api/call-options.ts'
import { updateInTries } from '../../api/calls/update.ts'
import type { RunCommand, TransactionWork } from '../../api/commands.ts'
import type { KeySteps } from '../../api/feature-calls.ts'
import type { Key } from '../../base/codec/keys.ts'
import type { WaitLimits } from '../../cache/client/read-coalescer.ts'
import type { CacheDefinition, Entry, Version } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { Refusal, type Terms } from './outcome.ts'
import { bytesOfArgument, checkTakesCommands, refusedCommand } from './requests.ts'
import { type Copy, step } from './run.ts'

interface Transaction<R> {
  readonly definition: CacheDefinition
  readonly key: Key
  readonly work: TransactionWork<R>
}

export async function transact<R>(
  deps: Pick<Context, 'clock' | 'meshClock' | 'random'>,
  transaction: Transaction<R>,
  { queue, read, compareAndSet }: KeySteps
): Promise<R> {
  const { definition, key } = transaction
  checkTakesCommands(definition)
  let done: { held: Copy | undefined; result: R } | undefined
  // The commands need the lifetime too, so the whole entry stands for the value.
  const steps = {
    queue,
    read: async (limits: WaitLimits) => {
      const entry = await read(limits)
      return entry && { value: entry, version: entry.version }
    },
    compareAndSet: (expected: Version | null, next: unknown, limits: CallOptions) => {
      const { value, ...lifetime } = next as Copy
      return compareAndSet(expected, value, { ...limits, ...lifetime })
    }
  }
  const fn = async (now: unknown): Promise<unknown> => {
    const before = now as Entry<unknown> | undefined
    const times = { now: deps.clock.wall(), meshNow: deps.meshClock.sinceUnixEpoch() }
    const terms = { bytesMax: definition.valueBytesMax, random: deps.random, ...times }
    done = await runOnCopy(transaction, before, terms)
    const { held } = done
    if (held === before) return undefined
    // An expiry in the past deletes the value.
    if (held === undefined) return { value: null, expiresAt: 0 }
    return held.expiresAt === before?.expiresAt ? { value: held.value, tags: held.tags } : held
  }
  await updateInTries(deps, { cache: definition.name, key, fn, steps, timeoutMs: undefined, signal: undefined })
  return (done as { result: R }).result
}

/** Returns the value after `work`, and what `work` has returned. */
async function runOnCopy<R>(
  { definition, key, work }: Transaction<R>,
  held: (Copy & { readonly version: Version }) | undefined,
  terms: Terms
): Promise<{ readonly held: Copy | undefined; readonly result: R }> {
  let now: Copy | undefined = held
  const run: RunCommand = (command, ...args) => {
    const given = args.map(each => bytesOfArgument(each, definition))
    try {
      const { reply, after } = step(command, given, now, terms, definition.ttlMs, now?.value !== held?.value)
      now = after
      return reply as never
    } catch (error) {
      throw error instanceof Refusal ? refusedCommand(definition, key, command, error.message) : error
    }
  }
  const result = await work(run, held?.version)
  return { result, held: now }
}
