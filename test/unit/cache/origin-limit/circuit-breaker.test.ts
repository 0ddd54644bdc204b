import { describe, expect, it } from 'vitest'
import { type CallOutcome, CircuitBreaker } from '../../../../lib/cache/origin-limit/circuit-breaker.ts'

const TERMS = { breakerFailures: 10, breakerOpenMs: 1_000 }

/** Completes this many calls. Returns whether one of them has opened the breaker. */
function end(breaker: CircuitBreaker, count: number, outcome: CallOutcome, nowMs: number, terms = TERMS): boolean {
  return Array.from({ length: count }, () => breaker.callEnded(outcome, false, terms, nowMs)).includes(true)
}

function opened(nowMs = 50_000): CircuitBreaker {
  const breaker = new CircuitBreaker()
  expect(end(breaker, 10, 'failed', nowMs)).toBe(true)
  return breaker
}

describe('a closed breaker', () => {
  it('opens when enough calls have failed, and at least half of all', () => {
    const breaker = new CircuitBreaker()
    end(breaker, 10, 'ok', 50_000)
    expect(end(breaker, 9, 'failed', 50_000)).toBe(false)
    expect(breaker.retryAfterMs(TERMS, 50_000)).toBe(0)
    expect(end(breaker, 1, 'failed', 50_100)).toBe(true)
    expect(breaker.retryAfterMs(TERMS, 50_100)).toBe(1_000)
  })

  it('stays closed if fewer than half of the calls fail, or only a few', () => {
    const busy = new CircuitBreaker()
    for (let i = 0; i < 100; i++) {
      end(busy, 11, 'ok', 50_000 + i * 100)
      expect(end(busy, 10, 'failed', 50_000 + i * 100)).toBe(false)
    }
    const quiet = new CircuitBreaker()
    for (let i = 0; i < 9; i++) expect(end(quiet, 1, 'failed', 50_000 + i * 1_000)).toBe(false)
  })

  it('forgets results after ten seconds', () => {
    const breaker = new CircuitBreaker()
    end(breaker, 9, 'failed', 50_000)
    expect(end(breaker, 1, 'failed', 60_000)).toBe(false)
    expect(end(breaker, 8, 'failed', 69_900)).toBe(false)
    expect(end(breaker, 2, 'failed', 69_950)).toBe(true)
  })

  it('is not opened by a success or an aborted call, and never opens if it is switched off', () => {
    const breaker = new CircuitBreaker()
    end(breaker, 9, 'ok', 50_000)
    end(breaker, 9, 'failed', 50_000)
    expect([end(breaker, 1, 'ok', 50_000), end(breaker, 20, 'aborted', 50_000)]).toEqual([false, false])
    const off = { breakerFailures: 0, breakerOpenMs: 0 }
    expect(end(new CircuitBreaker(), 1_000, 'failed', 50_000, off)).toBe(false)
  })
})

describe('an open breaker', () => {
  it('lets one probe through when its time is over, and ignores all other calls', () => {
    const breaker = opened()
    expect(breaker.retryAfterMs(TERMS, 50_999)).toBe(1)
    end(breaker, 1_000, 'ok', 50_999)
    expect(breaker.retryAfterMs(TERMS, 51_000)).toBe(0)
    expect(breaker.callBegins()).toBe(true)
    expect(breaker.retryAfterMs(TERMS, 51_000)).toBe(100)
    expect(breaker.callEnded('aborted', true, TERMS, 51_000)).toBe(false)
    expect(breaker.retryAfterMs(TERMS, 51_000)).toBe(0)
  })

  it('stays open twice as long after each failed probe, up to ten times', () => {
    const breaker = opened()
    let nowMs = 50_000
    const times: number[] = []
    for (let i = 0; i < 6; i++) {
      times.push(breaker.retryAfterMs(TERMS, nowMs))
      nowMs += breaker.retryAfterMs(TERMS, nowMs)
      expect([breaker.callBegins(), breaker.callEnded('failed', true, TERMS, nowMs)]).toEqual([true, true])
    }
    expect(times).toEqual([1_000, 2_000, 4_000, 8_000, 10_000, 10_000])
  })

  it('is closed by a successful probe, and forgets earlier failures', () => {
    const breaker = opened()
    breaker.callBegins()
    expect(breaker.callEnded('ok', true, TERMS, 51_000)).toBe(false)
    expect([breaker.retryAfterMs(TERMS, 51_000), breaker.callBegins()]).toEqual([0, false])
    expect(end(breaker, 9, 'failed', 51_000)).toBe(false)
    expect(end(breaker, 1, 'failed', 51_000)).toBe(true)
    expect(breaker.retryAfterMs(TERMS, 51_000)).toBe(1_000)
  })
})
