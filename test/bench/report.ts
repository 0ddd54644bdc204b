/** The results as tables for people and as JSON for programs. */
import { availableParallelism, cpus, loadavg } from 'node:os'
import { median, ratioOf } from './rounds.ts'

/** The figures of one contender in one case. Each label has a value for each round. */
export interface Row {
  readonly contender: string
  readonly figures: Readonly<Record<string, readonly number[]>>
}

export interface Case {
  readonly title: string
  /** The label for the ratios: the figure of the first row, divided by that of each other row. */
  readonly compared: string
  /** If a row has this contender, the ratios are instead the figure of each other row, divided by that of this one. */
  readonly baseline?: string
  /** The number of decimals by label. Other figures have three digits. */
  readonly decimals?: Readonly<Record<string, number>>
  /** The labels whose median is followed by its range, if there are several rounds. */
  readonly ranged?: readonly string[]
  readonly rows: readonly Row[]
}

export interface SectionReport {
  readonly section: string
  readonly about: string
  readonly cases: Case[]
  readonly notes: string[]
}

/** The last column of a table: how each row compares with the reference row. */
interface Comparison {
  readonly heading: string
  readonly reference: Row | undefined
  readonly ratioFor: (row: Row) => number
}

export function printLine(line = ''): void {
  process.stdout.write(`${line}\n`)
}

/** What a reader needs to know about the machine to judge the figures. */
export function machineLine(): string {
  const cpu = cpus()[0]?.model.trim() ?? 'unknown'
  return `Node ${process.version}, ${availableParallelism()} cores, ${cpu}; load before: ${loadavg()[0]?.toFixed(2)}`
}

export function tableOf(benchCase: Case): string {
  const { title, rows } = benchCase
  const labels = [...new Set(rows.flatMap(row => Object.keys(row.figures)))]
  const { heading, reference, ratioFor } = comparisonOf(benchCase)
  const lines = rows.map(row => [
    row.contender,
    ...labels.map(label => cellOf(benchCase, label, row.figures[label] ?? [])),
    row === reference || Number.isNaN(ratioFor(row)) ? '' : `${short(ratioFor(row))} ×`
  ])
  return `${title}\n${aligned([['', ...labels, heading], ...lines])}`
}

function cellOf({ decimals, ranged }: Case, label: string, rounds: readonly number[]): string {
  const format = (value: number) => short(value, decimals?.[label])
  const middle = format(median(rounds))
  if (rounds.length < 2 || !ranged?.includes(label)) return middle
  return `${middle} (${format(Math.min(...rounds))}–${format(Math.max(...rounds))})`
}

/** Returns medians, ratios and every round as JSON. */
export function jsonOf(reports: readonly SectionReport[], about: object): string {
  const sections = reports.map(({ section, about: description, cases, notes }) => ({
    section,
    about: description,
    notes,
    cases: cases.map(caseAsJson)
  }))
  return `${JSON.stringify({ ...about, sections }, null, 2)}\n`
}

function caseAsJson(benchCase: Case): object {
  const { title, compared, rows } = benchCase
  const { ratioFor } = comparisonOf(benchCase)
  return {
    title,
    compared,
    rows: rows.map(row => ({
      contender: row.contender,
      medians: Object.fromEntries(Object.entries(row.figures).map(([label, values]) => [label, median(values)])),
      ratio: ratioFor(row),
      rounds: row.figures
    }))
  }
}

function comparisonOf({ compared, baseline, rows }: Case): Comparison {
  const roundsOf = (row: Row | undefined) => row?.figures[compared] ?? []
  const baselineRow = rows.find(row => row.contender === baseline)
  if (baselineRow !== undefined)
    return {
      heading: `this ÷ ${baseline}, ${compared}`,
      reference: baselineRow,
      ratioFor: row => ratioOf(roundsOf(row), roundsOf(baselineRow))
    }
  const [first] = rows
  return {
    heading: `${first?.contender ?? ''} ÷ this, ${compared}`,
    reference: first,
    ratioFor: row => ratioOf(roundsOf(first), roundsOf(row))
  }
}

/** Rounds to three digits by default. One run is not exact enough for more. */
function short(value: number, decimals?: number): string {
  if (!Number.isFinite(value)) return ''
  if (decimals !== undefined)
    return value.toLocaleString('en', { minimumFractionDigits: decimals, maximumFractionDigits: decimals })
  if (value === 0 || Math.abs(value) >= 100) return Math.round(value).toLocaleString('en')
  return value.toPrecision(3)
}

function aligned(rows: readonly (readonly string[])[]): string {
  const widths = (rows[0] ?? []).map((_, column) => Math.max(...rows.map(row => row[column]?.length ?? 0)))
  return rows
    .map(row => row.map((cell, i) => (i === 0 ? cell.padEnd(widths[i] ?? 0) : cell.padStart(widths[i] ?? 0))))
    .map(cells => `  ${cells.join('   ').trimEnd()}`)
    .join('\n')
}
