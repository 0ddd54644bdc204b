/**
 * Spreads the delivery of a large value to many callers over several turns of the event loop (requests.md Q5).
 *
 * The value arrives once, but each caller decodes its own copy. A thousand copies in one turn could take a gigabyte,
 * and block this process until the other members declare it dead.
 *
 * Each value has its own queue, which serves at least one caller per turn. With a single queue, values could arrive
 * faster than they are delivered.
 */
import { uncompressedLength } from '../../base/codec/compression.ts'
import type { Clock } from '../../base/ports/runtime.ts'
import type { Answer } from './read-request.ts'
import { TurnTimer } from './turn-timer.ts'

const SMALL_BYTES_MAX = 16 * 1024
/**
 * Maximum time spent on decoding in one turn. It is short enough for peers not to suspect this process. With much less,
 * the callers of a busy application would pile up.
 */
const TURN_MS_MAX = 500

interface Receiver {
  readonly resolve: (answer: Answer | undefined) => void
  readonly clearLimits?: (() => void) | undefined
}

/**
 * The timeout and the signal of a caller stay active until it is served. A caller that has given up decodes nothing.
 */
function serve(caller: Receiver, answer: Answer | undefined): void {
  caller.clearLimits?.()
  caller.resolve(answer)
}

export class DecodePacer {
  waitingCallers = 0
  readonly #timer: TurnTimer
  /** Keyed by the bytes rather than the answer, because separate reads that wait for one local load share them too. */
  readonly #queues = new Map<Uint8Array, (() => void)[]>()

  constructor(clock: Clock) {
    this.#timer = new TurnTimer(clock, TURN_MS_MAX)
  }

  give(answer: Answer | undefined, caller: Receiver): void {
    if (answer === undefined || uncompressedLength(answer.bytes) <= SMALL_BYTES_MAX) return serve(caller, answer)
    const queue = this.#queues.get(answer.bytes)
    if (queue === undefined) {
      serve(caller, answer)
      void this.#serveOthers(answer.bytes)
      return
    }
    this.waitingCallers++
    queue.push(() => serve(caller, answer))
  }

  async #serveOthers(bytes: Uint8Array): Promise<void> {
    const queue: (() => void)[] = []
    this.#queues.set(bytes, queue)
    // Each `await` lets the previous caller decode its copy, so that the timer includes that time.
    await undefined
    while (queue.length > 0) {
      const turnEnd = this.#timer.endIfOverdue()
      if (turnEnd !== undefined) await turnEnd
      this.waitingCallers--
      queue.shift()?.()
      await undefined
    }
    this.#queues.delete(bytes)
  }
}
