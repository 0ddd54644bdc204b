/** Turns the logs and counters of one run into the figures of a table row. */
import type { Row } from '../report.ts'
import { quantile } from '../rounds.ts'
import type { Log, Writes } from './log.ts'
import { countStaleReads } from './staleness.ts'
import type { Counters } from './worker.ts'

/** One run. The counters are the sums of all processes, for that run alone. */
export interface Measurement extends Counters {
  readonly tookMs: number
  readonly logs: readonly Log[]
}

export function figuresOf(measurement: Measurement, replacedAtMs: ReadonlyMap<number, number>): Row['figures'] {
  const { tookMs, logs, cpuUs, readsInProcess, queries } = measurement
  const requestsMs = joined(logs.map(log => log.requestsMs))
  const writesMs = joined(logs.map(log => latenciesOf(log.writes)))
  const reads = sumOf(logs, log => log.reads.version.length)
  const staleReads = sumOf(logs, log => countStaleReads(log.reads, replacedAtMs))
  return {
    'requests/s': [(1_000 * requestsMs.length) / tookMs],
    'CPU µs': [cpuUs / requestsMs.length],
    'p50 ms': [quantile(requestsMs, 0.5)],
    'p99 ms': [quantile(requestsMs, 0.99)],
    'write p50': [quantile(writesMs, 0.5)],
    'write p99': [quantile(writesMs, 0.99)],
    reads: [reads],
    '% in process': [(100 * readsInProcess) / reads],
    '% stale': [(100 * staleReads) / reads],
    '% from origin': [(100 * queries) / reads]
  }
}

export function sumOf<T>(items: readonly T[], figure: (item: T) => number): number {
  return items.reduce((sum, item) => sum + figure(item), 0)
}

function latenciesOf({ beganMs, resolvedMs }: Writes): Float64Array {
  return resolvedMs.map((ms, i) => ms - (beganMs[i] as number))
}

function joined(parts: readonly Float64Array[]): Float64Array {
  return Float64Array.from(parts.flatMap(part => [...part]))
}
