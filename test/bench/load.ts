/**
 * Calls at a fixed rate. Each call is due at its time, even if earlier calls have not returned. Its latency counts from
 * that time. So after a stall, all calls that were due meanwhile are slow.
 */
import { performance } from 'node:perf_hooks'

/** All calls. Their times come from the clock of the machine, so that calls of several processes can be compared. */
export interface Calls {
  readonly dueMs: Float64Array
  readonly tookMs: Float64Array
  readonly failures: readonly Failure[]
}

export interface Failure {
  readonly dueMs: number
  readonly tookMs: number
  readonly key: string
  readonly what: string
}

/** The time of this machine, with fractions of a millisecond. */
export function machineMs(): number {
  return performance.timeOrigin + performance.now()
}

export class Load {
  readonly #periodMs: number
  readonly #call: (n: number) => { key: string; done: Promise<unknown> }
  readonly #dueMs: number[] = []
  readonly #tookMs: number[] = []
  readonly #failures: Failure[] = []
  readonly #open = new Set<Promise<void>>()
  readonly #beganMs = machineMs()
  #begun = 0
  #timer: NodeJS.Timeout | undefined

  /** `call` begins the n-th call. */
  constructor(perSecond: number, call: (n: number) => { key: string; done: Promise<unknown> }) {
    this.#periodMs = 1_000 / perSecond
    this.#call = call
    this.#next()
  }

  /** Begins no more calls, and waits for the open ones. */
  async stop(): Promise<Calls> {
    clearTimeout(this.#timer)
    await Promise.all(this.#open)
    return {
      dueMs: Float64Array.from(this.#dueMs),
      tookMs: Float64Array.from(this.#tookMs),
      failures: this.#failures
    }
  }

  #next(): void {
    const dueMs = () => this.#beganMs + this.#begun * this.#periodMs
    for (const nowMs = machineMs(); dueMs() <= nowMs; this.#begun++) this.#begin(dueMs())
    this.#timer = setTimeout(() => this.#next(), Math.max(0, dueMs() - machineMs()))
  }

  #begin(dueMs: number): void {
    const call = this.#call(this.#begun)
    const record = (what?: string): void => {
      const tookMs = machineMs() - dueMs
      this.#dueMs.push(dueMs)
      this.#tookMs.push(tookMs)
      if (what !== undefined) this.#failures.push({ dueMs, tookMs, key: call.key, what })
    }
    const done = call.done.then(
      () => record(),
      error => record(describe(error))
    )
    this.#open.add(done)
    void done.finally(() => this.#open.delete(done))
  }
}

function describe(error: unknown): string {
  const code = error instanceof Error && 'code' in error ? `${error.code} ` : ''
  return `${code}${error instanceof Error ? error.message : String(error)}`
}
