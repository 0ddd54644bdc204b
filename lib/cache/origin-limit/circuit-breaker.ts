/**
 * The circuit breaker of one cache, which stops calls to a failing origin. It runs at the permit coordinator, and has
 * no clock: the current time is an argument.
 *
 *   closed ─ enough calls fail within 10 s ─▶ open ─ the timeout ends ─▶ half-open: one probe
 *     ▲                                        ▲                            │       │
 *     └───────────── the probe succeeds ───────┼────────────────────────────┘       │
 *                                              └─ the probe fails: twice as long ───┘
 *
 * The breaker opens when at least `failures` calls, and at least half of all calls, have failed. Neither a single
 * failure nor a few bad rows in a busy cache open it. An aborted probe is inconclusive, so the next call becomes the
 * probe.
 */

/** How a call of the origin ended. `aborted` counts as neither a success nor a failure. */
export type CallOutcome = 'ok' | 'failed' | 'aborted'

export interface BreakerTerms {
  /** This many failures open the breaker; 0 means never. */
  readonly breakerFailures: number
  readonly breakerOpenMs: number
}

const RECENT_SECONDS = 10
/** The breaker stays open for at most this many times `breakerOpenMs`. */
const OPEN_FACTOR_MAX = 10
/**
 * The retry delay for a member that is refused during a probe. It has to poll, because it is not notified when the
 * probe succeeds.
 */
const PROBE_RETRY_MS = 100

export class CircuitBreaker {
  /** The outcomes of the last ten seconds, in buckets of one second. */
  #recent: { readonly second: number; oks: number; failures: number }[] = []
  /** The length of the current open period; 0 if the breaker is closed. */
  #openForMs = 0
  #retryAtMs = 0
  #isProbing = false

  /** How long callers must wait; 0 if a call may begin now. */
  retryAfterMs({ breakerOpenMs }: BreakerTerms, nowMs: number): number {
    if (this.#openForMs === 0) return 0
    if (nowMs < this.#retryAtMs) return this.#retryAtMs - nowMs
    return this.#isProbing ? Math.min(breakerOpenMs, PROBE_RETRY_MS) : 0
  }

  /** Records the start of a call. Returns true if it is the probe. */
  callBegins(): boolean {
    this.#isProbing = this.#openForMs > 0
    return this.#isProbing
  }

  /** Returns true if the result of the call opens the breaker. */
  callEnded(outcome: CallOutcome, isProbe: boolean, terms: BreakerTerms, nowMs: number): boolean {
    if (isProbe) this.#isProbing = false
    if (outcome === 'aborted' || terms.breakerFailures === 0) return false
    if (isProbe && outcome === 'ok') {
      this.#openForMs = 0
      this.#recent = []
      return false
    }
    const opens = isProbe || (this.#openForMs === 0 && this.#hasFailedOften(outcome, terms, nowMs))
    if (!opens) return false
    this.#openForMs = Math.min(this.#openForMs * 2 || terms.breakerOpenMs, terms.breakerOpenMs * OPEN_FACTOR_MAX)
    this.#retryAtMs = nowMs + this.#openForMs
    return true
  }

  #hasFailedOften(outcome: CallOutcome, { breakerFailures }: BreakerTerms, nowMs: number): boolean {
    const second = Math.floor(nowMs / 1_000)
    this.#recent = this.#recent.filter(recent => recent.second > second - RECENT_SECONDS)
    if (this.#recent.at(-1)?.second !== second) this.#recent.push({ second, oks: 0, failures: 0 })
    let oks = 0
    let failures = 0
    for (const recent of this.#recent) {
      if (recent.second === second) recent[outcome === 'ok' ? 'oks' : 'failures']++
      oks += recent.oks
      failures += recent.failures
    }
    return outcome === 'failed' && failures >= breakerFailures && failures >= oks
  }
}
