/** Turns the outcomes of requests into figures, and the figures of all contenders and rounds into tables. */
import { sumOf } from '../app/figures.ts'
import type { Case, Row } from '../report.ts'
import { quantile } from '../rounds.ts'
import type { Outcome } from './traffic.ts'

/** A user gives up after this time. A request that fails in another way also counts with it. */
const TIMEOUT_MS = 5_000
const SLOW_REQUEST_MS = 500
/** A user notices this time. */
const NOTICED_MS = 100
/** A second is slow if more than this share of its requests are. */
const SLOW_SECOND_SHARE = 0.2
const DECIMALS = { requests: 0, writes: 0, slow: 0, failed: 0, stale: 0, reloads: 0, 'slow until s': 0 }
/** The figures that the documentation quotes. */
const RANGED = [
  'page p99',
  'write p50',
  'slow pod served/s',
  'deploy s',
  'ready s',
  'keys s',
  'slow',
  `% over ${NOTICED_MS} ms`,
  `% over ${SLOW_REQUEST_MS} ms`
]

export type Figures = Readonly<Record<string, number>>

/** One table, as one contender has measured it in one round. */
export interface Result {
  readonly title: string
  readonly figures: Figures
}

export interface Span {
  readonly fromMs: number
  readonly toMs: number
}

export function begunIn(span: Span, outcomes: readonly Outcome[]): Outcome[] {
  return outcomes.filter(({ beganMs }) => isIn(span, beganMs))
}

/** Counts the responses within the span, including those that came too late for their user. */
export function servedPerS(span: Span, outcomes: readonly Outcome[]): number {
  const served = outcomes.filter(({ servedMs }) => servedMs !== undefined && isIn(span, servedMs))
  return (1_000 * served.length) / (span.toMs - span.fromMs)
}

export function latencyFigures(outcomes: readonly Outcome[]): Figures {
  const pagesMs = latenciesMs(outcomes, 'page')
  return {
    'page p50': quantile(pagesMs, 0.5),
    'page p99': quantile(pagesMs, 0.99),
    'write p50': quantile(latenciesMs(outcomes, 'write'), 0.5)
  }
}

export function slowWriteFigures(outcomes: readonly Outcome[]): Figures {
  const writes = outcomes.filter(({ kind }) => kind === 'write')
  return { writes: writes.length, ...shareOver(NOTICED_MS, writes) }
}

export function slowRequestFigures(span: Span, outcomes: readonly Outcome[]): Figures {
  const begun = begunIn(span, outcomes)
  return {
    requests: begun.length,
    ...shareOver(NOTICED_MS, begun),
    ...shareOver(SLOW_REQUEST_MS, begun),
    slow: begun.filter(isSlow).length,
    'slow until s': lastSlowSecond(span, begun)
  }
}

export function countFailed(outcomes: readonly Outcome[]): number {
  return outcomes.filter(outcome => latencyMs(outcome) === TIMEOUT_MS).length
}

export function countStale(outcomes: readonly Outcome[]): number {
  return sumOf(outcomes, outcome => outcome.staleReads)
}

/** Returns a table for each title. */
export function casesOf(roundsByContender: ReadonlyMap<string, readonly (readonly Result[])[]>): Case[] {
  const titles = new Set([...roundsByContender.values()].flat(2).map(({ title }) => title))
  return [...titles].map(title => {
    const rows = [...roundsByContender].map(([contender, rounds]) => {
      const results = rounds.flat().filter(result => result.title === title)
      return { contender, figures: byLabel(results.map(({ figures }) => figures)) }
    })
    return { title, compared: 'page p99', baseline: 'ioredis', decimals: DECIMALS, ranged: RANGED, rows }
  })
}

/** Stale reads are a total, because a median would hide those of a single round. */
function byLabel(rounds: readonly Figures[]): Row['figures'] {
  const labels = Object.keys(rounds[0] ?? {})
  const columns = Object.fromEntries(labels.map(label => [label, rounds.map(round => round[label] as number)]))
  return { ...columns, stale: [sumOf(rounds, round => round.stale as number)] }
}

function shareOver(limitMs: number, outcomes: readonly Outcome[]): Figures {
  const over = outcomes.filter(outcome => latencyMs(outcome) > limitMs)
  return { [`% over ${limitMs} ms`]: (100 * over.length) / outcomes.length }
}

/** Counted from 1, so it is 0 if no second was slow. */
function lastSlowSecond({ fromMs, toMs }: Span, outcomes: readonly Outcome[]): number {
  for (let second = Math.floor((toMs - fromMs) / 1_000); second > 0; second--) {
    const endMs = fromMs + 1_000 * second
    const begun = begunIn({ fromMs: endMs - 1_000, toMs: endMs }, outcomes)
    if (begun.filter(isSlow).length > SLOW_SECOND_SHARE * begun.length) return second
  }
  return 0
}

function latenciesMs(outcomes: readonly Outcome[], kind: Outcome['kind']): Float64Array {
  return Float64Array.from(outcomes.filter(outcome => outcome.kind === kind).map(latencyMs))
}

function latencyMs({ beganMs, servedMs }: Outcome): number {
  return servedMs === undefined ? TIMEOUT_MS : Math.min(TIMEOUT_MS, servedMs - beganMs)
}

function isSlow(outcome: Outcome): boolean {
  return latencyMs(outcome) > SLOW_REQUEST_MS
}

function isIn({ fromMs, toMs }: Span, ms: number): boolean {
  return ms >= fromMs && ms < toMs
}
