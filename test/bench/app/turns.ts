/**
 * The order in which the contenders run. All stay up and take turns, so a change in the speed of the machine affects
 * them alike. Nothing is measured before V8 has compiled the code that a phase uses.
 */
import { interleaved } from '../rounds.ts'
import type { AppOptions, Phase } from './options.ts'

/** Long enough for each process to read from each other one. */
const RENEWAL_MS = 200
/** The length of the lead-in, as a share of the measured time. */
const LEAD_IN_SHARE = 0.25

/** An application under load. `M` is what one run of it measures. */
export interface Runner<M> {
  run(phase: Phase, ms: number): Promise<M>
}

export type Schedule = Pick<AppOptions, 'rounds' | 'measureMs' | 'warmUpMs' | 'warmUpWriteShareMin'>

export class TurnScheduler<M> {
  readonly #runners: ReadonlyMap<string, Runner<M>>
  readonly #schedule: Schedule
  #warmWrite: Phase['write'] | undefined

  constructor(runners: ReadonlyMap<string, Runner<M>>, schedule: Schedule) {
    this.#runners = runners
    this.#schedule = schedule
  }

  /** Returns the measurement of each round, by contender. */
  async measure(phase: Phase): Promise<ReadonlyMap<string, readonly M[]>> {
    // A delete and its reload run other code than a set, and invalidate code that was optimized for sets.
    if (phase.write !== this.#warmWrite) await this.#warmUp(phase)
    return this.#playRounds(phase, this.#schedule.rounds)
  }

  /** Brings a contender that has waited for its turn back to the state that it has under constant load. */
  async leadIn(runner: Runner<M>, phase: Phase): Promise<void> {
    const { measureMs } = this.#schedule
    // The read leases of cachemesh have expired during the wait. Reads renew them before the first write, because a
    // write that crosses a renewal can cost a process its near copies.
    await runner.run({ ...atFullLoad(phase), writeShare: 0 }, Math.min(RENEWAL_MS, measureMs))
    await runner.run(phase, LEAD_IN_SHARE * measureMs)
  }

  /** Plays rounds whose results are discarded. One long run would inflate the memory of a process with its log. */
  async #warmUp(phase: Phase): Promise<void> {
    const { warmUpMs, measureMs, warmUpWriteShareMin } = this.#schedule
    const writeShare = Math.max(phase.writeShare, warmUpWriteShareMin)
    const turnMs = (1 + LEAD_IN_SHARE) * measureMs
    await this.#playRounds({ ...atFullLoad(phase), writeShare }, Math.ceil(warmUpMs / turnMs))
    this.#warmWrite = phase.write
  }

  #playRounds(phase: Phase, rounds: number): Promise<ReadonlyMap<string, readonly M[]>> {
    return interleaved([...this.#runners.keys()], rounds, async name => {
      const runner = this.#runners.get(name) as Runner<M>
      await this.leadIn(runner, phase)
      return runner.run(phase, this.#schedule.measureMs)
    })
  }
}

function atFullLoad(phase: Phase): Phase {
  return { ...phase, requestsPerS: 'max', renderMs: 0, blockMs: 0 }
}
