/**
 * The commands of Redis on one value: hashes, lists, sets, sorted sets, streams, strings and bits.
 *
 *   apply        ─▶ a request (`requests.ts`) ─▶ the primary runs the command (`command-runner.ts`)
 *   transaction  ─▶ the caller runs the commands on a copy, and writes the result (`transaction.ts`)
 *
 * The other files are the commands themselves, as pure functions. `commands.ts` lists them.
 */
import { runCall } from '../../api/call-options.ts'
import type { FeatureCalls } from '../../api/feature-calls.ts'
import { defaultCodec } from '../../base/codec/values.ts'
import type { Modules } from '../../member/build-member.ts'
import type { Feature } from '../../member/feature.ts'
import { CommandQueue } from './command-queue.ts'
import { CommandRunner, isLargeRead } from './command-runner.ts'
import { applyOf, lostReply, refusedCommand } from './requests.ts'
import { transact } from './transaction.ts'

export function structures(modules: Modules): Feature {
  const { clock, compressor, meshClock, random, timeoutMs, primary, writeClient } = modules
  const queue = new CommandQueue(modules)
  const runner = new CommandRunner({
    compressor,
    meshClock,
    random: random.fork('commands'),
    changeApplier: primary.changeApplier,
    queue
  })
  const caller = { clock, meshClock, random: random.fork('transactions') }
  const apply: FeatureCalls['apply'] = async (definition, key, command, args) => {
    const request = applyOf(definition, key, command, args)
    const work = runCall(timeoutMs, undefined, ms => writeClient.run(definition, request, ms))
    const { refusal, reply, effect } = await work
    if (refusal !== '') throw refusedCommand(definition, key, command, refusal)
    if (effect !== 'none') definition.counters.writes++
    // An encoded reply is never empty, so the deduplication table has dropped its bytes.
    if (reply.length === 0) throw lostReply(definition, key, command)
    return defaultCodec.decode(reply)
  }
  return {
    calls: { apply, transaction: (definition, key, work, steps) => transact(caller, { definition, key, work }, steps) },
    changes: {
      apply: change => (change.type === 'apply' ? runner.apply(change) : undefined),
      isRepeatable: isLargeRead,
      queue
    }
  }
}
