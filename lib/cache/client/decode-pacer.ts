/**
 * Gives one large value to many callers, over several turns (requests.md Q5).
 *
 * The value arrives once, but each caller decodes a copy. A thousand copies in one turn would take a gigabyte, and stop
 * this process until the others declare it dead.
 *
 * Each value goes to at least one caller in each turn. With one line for all, values could arrive faster than they leave.
 */
import { uncompressedLength } from '../../base/codec/compression.ts'
import type { Clock } from '../../base/ports/runtime.ts'
import type { Answer } from './read-request.ts'
import { TurnTimer } from './turn-timer.ts'

const SMALL_BYTES_MAX = 16 * 1024
/** Peers still hear of this process in time. With much less, the callers of a busy application would pile up. */
const TURN_MS_MAX = 500

interface Receiver {
  readonly resolve: (answer: Answer | undefined) => void
  readonly clearLimits?: (() => void) | undefined
}

/** The deadline and the signal of a caller hold until its turn. One that has given up decodes nothing. */
function serve(caller: Receiver, answer: Answer | undefined): void {
  caller.clearLimits?.()
  caller.resolve(answer)
}

export class DecodePacer {
  waitingCallers = 0
  readonly #timer: TurnTimer
  /** The bytes name a line, because reads that wait for one load in this process share them too. */
  readonly #lines = new Map<Uint8Array, (() => void)[]>()

  constructor(clock: Clock) {
    this.#timer = new TurnTimer(clock, TURN_MS_MAX)
  }

  give(answer: Answer | undefined, caller: Receiver): void {
    if (answer === undefined || uncompressedLength(answer.bytes) <= SMALL_BYTES_MAX) return serve(caller, answer)
    const line = this.#lines.get(answer.bytes)
    if (line === undefined) {
      serve(caller, answer)
      return void this.#serveOthers(answer.bytes)
    }
    this.waitingCallers++
    line.push(() => serve(caller, answer))
  }

  async #serveOthers(bytes: Uint8Array): Promise<void> {
    const line: (() => void)[] = []
    this.#lines.set(bytes, line)
    // The caller before decodes in each of these pauses, so that its time counts.
    await undefined
    while (line.length > 0) {
      const turnEnd = this.#timer.endIfOverdue()
      if (turnEnd !== undefined) await turnEnd
      this.waitingCallers--
      line.shift()?.()
      await undefined
    }
    this.#lines.delete(bytes)
  }
}
