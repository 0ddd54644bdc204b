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
  readonly rows: readonly Row[]
}

export interface SectionReport {
  readonly section: string
  readonly about: string
  readonly cases: Case[]
  readonly notes: string[]
}

export function printLine(line = ''): void {
  process.stdout.write(`${line}\n`)
}

/** What a reader needs to know about the machine to judge the figures. */
export function machineLine(): string {
  const cpu = cpus()[0]?.model.trim() ?? 'unknown'
  return `Node ${process.version}, ${availableParallelism()} cores, ${cpu}; load before: ${loadavg()[0]?.toFixed(2)}`
}

export function tableOf({ title, compared, rows }: Case): string {
  const labels = [...new Set(rows.flatMap(row => Object.keys(row.figures)))]
  const [first] = rows
  const compareTo = first?.figures[compared]
  const lines = rows.map(({ contender, figures }) => [
    contender,
    ...labels.map(label => (figures[label] === undefined ? '' : short(median(figures[label])))),
    contender === first?.contender || compareTo === undefined || figures[compared] === undefined
      ? ''
      : `${short(ratioOf(compareTo, figures[compared]))} ×`
  ])
  return `${title}\n${aligned([['', ...labels, `${first?.contender ?? ''} ÷ this, ${compared}`], ...lines])}`
}

/** Returns medians, ratios and every round as JSON. */
export function jsonOf(reports: readonly SectionReport[], about: object): string {
  const sections = reports.map(({ section, about: description, cases, notes }) => ({
    section,
    about: description,
    notes,
    cases: cases.map(({ title, compared, rows }) => ({
      title,
      compared,
      rows: rows.map(({ contender, figures }) => ({
        contender,
        medians: Object.fromEntries(Object.entries(figures).map(([label, values]) => [label, median(values)])),
        ratio: ratioOf(rows[0]?.figures[compared] ?? [], figures[compared] ?? []),
        rounds: figures
      }))
    }))
  }))
  return `${JSON.stringify({ ...about, sections }, null, 2)}\n`
}

/** Rounds to three digits. One run is not exact enough for more. */
function short(value: number): string {
  if (!Number.isFinite(value)) return ''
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
