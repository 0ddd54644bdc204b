/**
 * `transaction`: several commands on one key, which take effect together. They run here on a copy of the value, and the
 * result is written if no other write came first. Otherwise they run again (`update.ts`).
 */

import type { May, Version } from '../../topology/cache-definition.ts'
import type { CommandName, CommandReplies } from './commands.ts'
import { type Held, Refusal, type Terms } from './outcome.ts'
import { step } from './run.ts'

/** Runs a command on the copy, and returns its reply. */
export type RunCommand = <C extends CommandName>(
  command: C,
  ...args: readonly (string | number | Uint8Array)[]
) => CommandReplies[C]

/** `version` is that of the value before all commands, or undefined if there is none. */
export type TransactionWork<R> = (run: RunCommand, version: Version | undefined) => May<R>

interface TransactionTerms extends Terms {
  readonly ttlMs: number
  /** Makes the error for a command that does not suit the value. */
  refusedCommand(command: string, refusal: string): Error
}

/** Returns the value after `work`, and what `work` has returned. */
export async function runTransaction<R>(
  held: (Held & { readonly version: Version }) | undefined,
  work: TransactionWork<R>,
  terms: TransactionTerms
): Promise<{ readonly held: Held | undefined; readonly result: R }> {
  let now: Held | undefined = held
  const run: RunCommand = (command, ...args) => {
    const given = args.map(each => (each instanceof Uint8Array ? each : Buffer.from(String(each))))
    try {
      const { reply, after } = step(command, given, now, terms, terms.ttlMs)
      now = after
      return reply as never
    } catch (error) {
      throw error instanceof Refusal ? terms.refusedCommand(command, error.message) : error
    }
  }
  const result = await work(run, held?.version)
  return { result, held: now }
}
