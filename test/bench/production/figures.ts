/** Turns the measurements of a phase into its table. */
import { sumOf } from '../app/figures.ts'
import type { Case, Row } from '../report.ts'
import { quantile } from '../rounds.ts'
import type { Phase } from './options.ts'

export interface RequestLog {
  readonly pagesMs: number[]
  /** The time of each `delete`, as its server has measured it. */
  readonly writesMs: number[]
  reads: number
  staleReads: number
  failures: number
}

export interface Measurement extends Readonly<RequestLog> {
  readonly tookMs: number
  readonly roundTripsMs: readonly number[]
  readonly cpuUs: number
  readonly readsInProcess: number
  /** The calls of the loader. */
  readonly queries: number
  /** The calls of the loader for a value that the cache had held, and that no write had deleted. */
  readonly reloads: number
}

const TITLES: Record<Phase, string> = {
  cold: 'cold',
  warm: 'warm',
  deploy: 'during a rolling deploy',
  after: 'after the deploy'
}
const DECIMALS = { '% in process': 1, reads: 0, queries: 0, stale: 0, failed: 0, reloads: 0 }

export function caseOf(phase: Phase, roundTripMs: number, measured: ReadonlyMap<string, readonly Measurement[]>): Case {
  const rows = [...measured].map(([contender, rounds]) => ({
    contender,
    figures: { ...figuresOf(rounds), ...(phase === 'deploy' && deployFiguresOf(rounds)) }
  }))
  const title = `${TITLES[phase]}, round trip of ${roundTripMs} ms`
  return { title, compared: 'page p50', baseline: 'ioredis', decimals: DECIMALS, rows }
}

/** Counts are totals, because a median would hide events that occur in few rounds. Writes are too rare for rounds. */
function figuresOf(rounds: readonly Measurement[]): Row['figures'] {
  const writesMs = rounds.flatMap(round => round.writesMs)
  return {
    'round trip': rounds.map(round => percentile(round.roundTripsMs, 0.5)),
    'page p50': rounds.map(round => percentile(round.pagesMs, 0.5)),
    'page p99': rounds.map(round => percentile(round.pagesMs, 0.99)),
    'write p50': [percentile(writesMs, 0.5)],
    '% in process': rounds.map(round => (100 * round.readsInProcess) / round.reads),
    'CPU µs': rounds.map(round => round.cpuUs / (round.pagesMs.length + round.writesMs.length)),
    reads: [sumOf(rounds, round => round.reads)],
    queries: [sumOf(rounds, round => round.queries)],
    reloads: [sumOf(rounds, round => round.reloads)],
    stale: [sumOf(rounds, round => round.staleReads)],
    failed: [sumOf(rounds, round => round.failures)]
  }
}

function deployFiguresOf(rounds: readonly Measurement[]): Row['figures'] {
  return {
    seconds: rounds.map(round => round.tookMs / 1_000),
    'CPU seconds': rounds.map(round => round.cpuUs / 1e6)
  }
}

function percentile(values: readonly number[], share: number): number {
  return quantile(Float64Array.from(values), share)
}
