import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { OriginCall } from '../checkers/checker.ts'
import type { Knobs } from '../knobs.ts'

interface OriginHooks {
  now(): number
  sleep(ms: number): Promise<void>
  began(call: OriginCall): void
  ended(call: OriginCall): void
  aborted(call: OriginCall): void
}

/** Every third period of this length is an outage. */
const OUTAGE_MS = 3_000
export const LONG_LOAD_MS_MAX = 13_000

/** The text of a failure, followed by the number of the call. So a checker knows which failure a caller has got. */
const FAILURE = 'the origin is unwell, call '

/** The number of the failed call in the message of an error. */
export function failedCallIn(message: string): number | undefined {
  const at = message.indexOf(FAILURE)
  return at === -1 ? undefined : Number.parseInt(message.slice(at + FAILURE.length), 10)
}

/** The simulated origin. The number of a row only rises, and checkers hear of every call. */
export class Origin {
  readonly #knobs: Knobs
  readonly #random: Random
  readonly #hooks: OriginHooks
  readonly #rows = new Map<string, number>()
  calls = 0
  isHealthy = false

  constructor(knobs: Knobs, random: Random, hooks: OriginHooks) {
    this.#knobs = knobs
    this.#random = random
    this.#hooks = hooks
  }

  row(key: string): number {
    return this.#rows.get(key) ?? 1
  }

  update(key: string): number {
    const row = (this.#rows.get(key) ?? 1) + 1
    this.#rows.set(key, row)
    return row
  }

  async load(
    key: string,
    member: number,
    signal: AbortSignal,
    { isLeased, askedMs }: Pick<OriginCall, 'isLeased' | 'askedMs'>
  ): Promise<number> {
    const call: OriginCall = {
      number: ++this.calls,
      key,
      member,
      isLeased,
      askedMs,
      beganMs: this.#hooks.now(),
      endedMs: Number.POSITIVE_INFINITY,
      ok: false,
      aborted: false
    }
    signal.addEventListener('abort', () => {
      call.aborted = true
      this.#hooks.aborted(call)
    })
    this.#hooks.began(call)
    // The row is read before the delay. So the result may be outdated, as with a real database.
    const row = this.#rows.get(key) ?? 1
    const failsAtRandom = this.#knobs.failingOrigin && !this.isHealthy && this.#random.float() < 0.2
    const fails = failsAtRandom || this.#isDown
    const takesMs = this.#drawLoadMs()
    await this.#hooks.sleep(this.#isDown ? 1 : takesMs)
    call.endedMs = this.#hooks.now()
    call.row = row
    call.ok = !fails
    this.#hooks.ended(call)
    if (fails) throw failureOf(call)
    return row
  }

  #drawLoadMs(): number {
    const { slowOrigin, longLoads } = this.#knobs
    if (!slowOrigin) return 5 + this.#random.float() * 50
    const isLong = longLoads && !this.isHealthy && this.#random.float() < 0.25
    return this.#random.float() * (isLong ? LONG_LOAD_MS_MAX : 3_000)
  }

  get #isDown(): boolean {
    return this.#knobs.downOrigin && !this.isHealthy && Math.floor(this.#hooks.now() / OUTAGE_MS) % 3 === 2
  }
}

/** The stack is sent to other members. A real one contains local paths, and the trace would differ on each machine. */
function failureOf({ number }: OriginCall): Error {
  const failure = new Error(`${FAILURE}${number}`)
  failure.stack = `${failure}\n    at the origin`
  return failure
}
