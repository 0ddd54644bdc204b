/** The latencies and failures of a `Load`. They are exact, because they are computed from all calls. */
import type { Calls, Failure } from './load.ts'

export interface Latency {
  readonly calls: number
  readonly p50Ms: number
  readonly p99Ms: number
  readonly maxMs: number
}

/** The latency of the calls that were due from `fromMs` on and before `toMs`. */
export function latencyOf(all: readonly Calls[], fromMs = Number.NEGATIVE_INFINITY, toMs = Infinity): Latency {
  const took = all
    .flatMap(({ dueMs, tookMs }) => [...tookMs].filter((_, i) => isWithin(dueMs[i] as number, fromMs, toMs)))
    .sort((a, b) => a - b)
  const at = (share: number): number => took[Math.min(took.length - 1, Math.floor(took.length * share))] ?? Number.NaN
  return { calls: took.length, p50Ms: at(0.5), p99Ms: at(0.99), maxMs: at(1) }
}

export function failuresOf(all: readonly Calls[]): Failure[] {
  return all.flatMap(({ failures }) => failures).sort((a, b) => a.dueMs - b.dueMs)
}

function isWithin(ms: number, fromMs: number, toMs: number): boolean {
  return ms >= fromMs && ms < toMs
}

export function inMs(ms: number): string {
  return `${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms`
}

export function latencyText({ calls, p50Ms, p99Ms, maxMs }: Latency): string {
  return `${calls} calls, p50 ${inMs(p50Ms)}, p99 ${inMs(p99Ms)}, max ${inMs(maxMs)}`
}
