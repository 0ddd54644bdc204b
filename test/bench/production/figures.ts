/** Turns the measurements of a phase into its table, and the tables of several runs into one. */
import { sumOf } from '../app/figures.ts'
import type { Case, Row } from '../report.ts'
import { median, quantile } from '../rounds.ts'
import type { Utilization } from './cores.ts'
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
  readonly utilization: Utilization
  readonly cpuUs: number
  readonly readsInProcess: number
  /** The calls of the loader. */
  readonly queries: number
  /** The calls of the loader for a value that the cache had held, and that no write had deleted. */
  readonly reloads: number
}

export interface PhaseResult {
  readonly phase: Phase
  readonly roundTripMs: number
  readonly measured: Case
}

const TITLES: Record<Phase, string> = {
  cold: 'new processes',
  empty: 'empty cache with optimized code',
  warm: 'warm',
  deploy: 'during a rolling deploy',
  after: 'after the deploy'
}
const KEY_FIGURES = ['page p50', 'page p99', 'CPU µs']
const SATURATED_PERCENT = 90
const DECIMALS = { '% busy': 0, '% peak': 0, '% in process': 1, reads: 0, queries: 0, stale: 0, failed: 0, reloads: 0 }

export function caseOf(phase: Phase, roundTripMs: number, measured: ReadonlyMap<string, readonly Measurement[]>): Case {
  const rows = [...measured].map(([contender, rounds]) => ({
    contender,
    figures: { ...figuresOf(rounds), ...(phase === 'deploy' && deployFiguresOf(rounds)) }
  }))
  const title = `${TITLES[phase]}, round trip of ${roundTripMs} ms`
  return { title, compared: 'page p50', baseline: 'ioredis', decimals: DECIMALS, rows }
}

/** Returns one result for each phase and round trip, with the key figures of each run and their range. */
export function acrossRuns(results: readonly PhaseResult[]): PhaseResult[] {
  const titles = new Set(results.map(({ measured }) => measured.title))
  return [...titles].map(title => {
    const runs = results.filter(({ measured }) => measured.title === title)
    const [first] = runs as [PhaseResult]
    const allRows = runs.flatMap(({ measured }) => measured.rows)
    const rows = first.measured.rows.map(({ contender }) => ({
      contender,
      figures: summaryOf(allRows.filter(row => row.contender === contender))
    }))
    return { ...first, measured: { ...first.measured, rows } }
  })
}

/** Compares the CPU time of a request in new processes with that in warm ones, for each round trip that has both. */
export function coldStartCases(results: readonly PhaseResult[]): Case[] {
  return results
    .filter(({ phase }) => phase === 'cold')
    .flatMap(cold => {
      const warm = results.find(({ phase, roundTripMs }) => phase === 'warm' && roundTripMs === cold.roundTripMs)
      return warm === undefined ? [] : [coldStartCase(cold, warm)]
    })
}

function coldStartCase(cold: PhaseResult, warm: PhaseResult): Case {
  const rows = cold.measured.rows.map((row, index) => {
    const coldUs = medianOf(row, 'CPU µs')
    const warmUs = medianOf(warm.measured.rows[index] as Row, 'CPU µs')
    const figures = { 'cold CPU µs': [coldUs], 'warm CPU µs': [warmUs], '% of usual load': [(100 * warmUs) / coldUs] }
    return { contender: row.contender, figures }
  })
  const title = `a request in a new process, round trip of ${cold.roundTripMs} ms`
  return { title, compared: 'cold CPU µs', baseline: 'ioredis', decimals: { '% of usual load': 0 }, rows }
}

export function isSaturated(row: Row): boolean {
  return medianOf(row, '% peak') >= SATURATED_PERCENT
}

/** Returns a sentence for each contender that has saturated the cores in this phase. */
export function saturationsOf({ title, rows }: Case): string[] {
  return rows.filter(isSaturated).map(row => {
    const [peak, mean] = [medianOf(row, '% peak'), medianOf(row, '% busy')].map(Math.round)
    return `${row.contender}, ${title}: the cores were ${peak} % busy at the peak, and ${mean} % on average.`
  })
}

export function medianOf({ figures }: Row, label: string): number {
  return median(figures[label] ?? [])
}

/** The peak is the highest of all runs, so that a saturated run stays visible. */
function summaryOf(runs: readonly Row[]): Row['figures'] {
  return {
    ...rangesOf(runs),
    '% busy': runs.map(run => medianOf(run, '% busy')),
    '% peak': [Math.max(...runs.map(run => medianOf(run, '% peak')))]
  }
}

/** A run counts with the median of its rounds. */
function rangesOf(runs: readonly Row[]): Row['figures'] {
  const ranges: Record<string, number[]> = {}
  for (const label of KEY_FIGURES) {
    const values = runs.map(run => medianOf(run, label))
    ranges[label] = values
    ranges[`${label} min`] = [Math.min(...values)]
    ranges[`${label} max`] = [Math.max(...values)]
  }
  return ranges
}

/** Counts are totals, because a median would hide events that occur in few rounds. Writes are too rare for rounds. */
function figuresOf(rounds: readonly Measurement[]): Row['figures'] {
  const writesMs = rounds.flatMap(round => round.writesMs)
  return {
    '% busy': rounds.map(round => 100 * round.utilization.mean),
    '% peak': [100 * Math.max(...rounds.map(round => round.utilization.peak))],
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
