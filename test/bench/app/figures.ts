/** Turns the measurements of one contender in one phase into the figures of a table row. */
import type { Row } from '../report.ts'
import { quantile } from '../rounds.ts'
import type { Log, Writes } from './log.ts'
import type { Counters } from './worker.ts'

/** One run. The counters are the sums of all processes, for that run alone. */
export interface Measurement extends Counters, LogSummary {
  readonly tookMs: number
  readonly staleReads: number
}

interface LogSummary {
  readonly requests: number
  readonly reads: number
  readonly requestMs: Percentiles
  readonly writeMs: Percentiles
}

type Percentiles = Readonly<Record<'p50' | 'p99', number>>

/** Three digits would show 99.96 % as 100 %. */
export const DECIMALS = { '% in process': 2, 'stale reads': 0 }

export function summaryOf(logs: readonly Log[]): LogSummary {
  return {
    requests: sumOf(logs, log => log.requestsMs.length),
    reads: sumOf(logs, log => log.reads.version.length),
    requestMs: percentilesOf(logs.map(log => log.requestsMs)),
    writeMs: percentilesOf(logs.map(log => latenciesOf(log.writes)))
  }
}

export function figuresOf(rounds: readonly Measurement[]): Row['figures'] {
  // Stale reads are totals, because a median would hide those that occur in few rounds.
  const reads = sumOf(rounds, round => round.reads)
  const staleReads = sumOf(rounds, round => round.staleReads)
  return {
    'requests/s': rounds.map(round => (1_000 * round.requests) / round.tookMs),
    'CPU µs': rounds.map(round => round.cpuUs / round.requests),
    'p50 ms': rounds.map(round => round.requestMs.p50),
    'p99 ms': rounds.map(round => round.requestMs.p99),
    'write p50': ofRoundsWithWrites(rounds, 'p50'),
    'write p99': ofRoundsWithWrites(rounds, 'p99'),
    '% in process': rounds.map(round => (100 * round.readsInProcess) / round.reads),
    '% from origin': rounds.map(round => (100 * round.queries) / round.reads),
    reads: [reads],
    'stale reads': [staleReads],
    '% stale': [(100 * staleReads) / reads]
  }
}

export function sumOf<T>(items: readonly T[], figure: (item: T) => number): number {
  return items.reduce((sum, item) => sum + figure(item), 0)
}

/** At a low rate, a round may have no write, and so no write latency. */
function ofRoundsWithWrites(rounds: readonly Measurement[], percentile: keyof Percentiles): number[] {
  return rounds.map(round => round.writeMs[percentile]).filter(Number.isFinite)
}

function latenciesOf({ beganMs, resolvedMs }: Writes): Float64Array {
  return resolvedMs.map((ms, i) => ms - (beganMs[i] as number))
}

function percentilesOf(parts: readonly Float64Array[]): Percentiles {
  const values = Float64Array.from(parts.flatMap(part => [...part]))
  return { p50: quantile(values, 0.5), p99: quantile(values, 0.99) }
}
