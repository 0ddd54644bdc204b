/**
 * Draws the median page latency as the SVG chart of README.md: a row for each phase, a column for each round
 * trip, and a bar for each contender. The colours follow the reader's light or dark theme.
 *
 * The phases can differ by orders of magnitude, so each row has a linear scale of its own.
 */
import type { Row } from '../report.ts'
import { isSaturated, medianOf, type PhaseResult } from './figures.ts'
import type { ContenderName, Phase } from './options.ts'

const SATURATED_MARK = '*'
/** In the order of the rows. */
const PHASE_LABELS: Record<Phase, string> = {
  warm: 'Warm',
  after: 'After a deploy',
  deploy: 'During a deploy',
  empty: 'Empty cache',
  cold: 'New processes'
}
const PHASE_FOOTNOTES: Partial<Record<Phase, string>> = {
  empty: 'Empty cache: V8 has already optimized the code.',
  cold: 'New processes: the cache is empty, and V8 has not optimized the code yet.'
}
const CONTENDER_LABELS: Record<ContenderName, string> = {
  cachemesh: 'cachemesh',
  ioredis: 'Redis',
  bentocache: 'BentoCache'
}

/** All lengths are in pixels. */
const WIDTH = 760
const MARGIN = 20
const HEADER_HEIGHT = 72
const FOOTNOTE_PITCH = 17
const FOOTER_PADDING = 14
const BARS_LEFT = 260
const NAME_WIDTH = 94
const VALUE_WIDTH = 56
const BAR_HEIGHT = 13
const BAR_PITCH = 19
const ROW_PADDING = 11

const STYLE = `
    text { fill: #475569; font-size: 13px }
    .card { fill: #f8fafc; stroke: #dbe2ea }
    .rule { stroke: #dbe2ea }
    .heading { fill: #1e293b; font-size: 14px; font-weight: 600 }
    .footnote { font-size: 12px }
    .bar { fill: #94a3b8 }
    .bar.ours { fill: #0a5c9e }
    text.ours { fill: #0a5c9e; font-weight: 600 }
    @media (prefers-color-scheme: dark) {
      text { fill: #a3afbf }
      .card { fill: #1b222c; stroke: #2a3340 }
      .rule { stroke: #2a3340 }
      .heading { fill: #e2e8f0 }
      .bar { fill: #5d6c80 }
      .bar.ours { fill: #4d8fe0 }
      text.ours { fill: #8cc3f3 }
    }`

interface Grid {
  readonly roundTripsMs: readonly number[]
  readonly columnWidth: number
}

export function chartOf(results: readonly PhaseResult[], requestsPerS: number): string {
  const title = `Median latency of a page with ten cache reads at ${requestsPerS} requests a second, in ms`
  const footnotes = footnotesOf(results)
  const roundTripsMs = [...new Set(results.map(({ roundTripMs }) => roundTripMs))]
  const grid = { roundTripsMs, columnWidth: (WIDTH - MARGIN - BARS_LEFT) / roundTripsMs.length }
  const rows = Object.keys(PHASE_LABELS)
    .map(phase => results.filter(result => result.phase === phase))
    .filter(row => row.length > 0)
  const contenders = results[0]?.measured.rows.length ?? 0
  const rowHeight = contenders * BAR_PITCH + 2 * ROW_PADDING
  const footerTop = HEADER_HEIGHT + rows.length * rowHeight
  const height = footerTop + footnotes.length * FOOTNOTE_PITCH + FOOTER_PADDING
  const elements = [
    `<title id="title">${title}</title>`,
    `<style>${STYLE}\n  </style>`,
    `<rect class="card" x="0.5" y="0.5" width="${WIDTH - 1}" height="${height - 1}" rx="12"/>`,
    text(MARGIN, 30, title, 'heading'),
    ...roundTripsMs.map(ms => text(leftOf(grid, ms), HEADER_HEIGHT - 10, `Network round trip of ${ms} ms`)),
    ...rows.flatMap((row, index) => drawRow(grid, row, HEADER_HEIGHT + index * rowHeight)),
    ...footnotes.map((line, index) => text(MARGIN, footerTop + (index + 1) * FOOTNOTE_PITCH, line, 'footnote'))
  ]
  const size = `viewBox="0 0 ${WIDTH} ${height}" width="${WIDTH}" height="${height}"`
  const font = `font-family="ui-sans-serif, system-ui, 'Segoe UI', Helvetica, Arial, sans-serif"`
  const root = `<svg xmlns="http://www.w3.org/2000/svg" ${size} role="img" aria-labelledby="title" ${font}>`
  return `${root}\n  ${elements.join('\n  ')}\n</svg>\n`
}

function footnotesOf(results: readonly PhaseResult[]): string[] {
  const first = results.filter(({ roundTripMs }) => roundTripMs === results[0]?.roundTripMs)
  const hasSaturated = results.some(({ measured }) => measured.rows.some(isSaturated))
  return [
    ...first.flatMap(({ phase }) => PHASE_FOOTNOTES[phase] ?? []),
    ...first.filter(({ phase }) => phase === 'cold' || phase === 'warm').map(cpuFootnoteOf),
    ...(hasSaturated ? [`${SATURATED_MARK} The cores were saturated for a time, so requests waited for them.`] : []),
    'Shorter is better, and each row has its own scale. Drawn by npm run bench -- production.'
  ]
}

function cpuFootnoteOf({ phase, roundTripMs, measured }: PhaseResult): string {
  const times = measured.rows.map(row => `${labelOf(row)} ${rounded(medianOf(row, 'CPU µs') / 1_000)} ms`)
  const setting = `${PHASE_LABELS[phase].toLowerCase()}, round trip of ${roundTripMs} ms`
  return `CPU time per request (${setting}): ${times.join(', ')}.`
}

/** `row` has the results of one phase, one for each round trip. */
function drawRow(grid: Grid, row: readonly PhaseResult[], top: number): string[] {
  const [{ phase, measured }] = row as [PhaseResult]
  const longestMs = Math.max(...row.flatMap(result => result.measured.rows.map(latencyMsOf)))
  const pixelsPerMs = (grid.columnWidth - VALUE_WIDTH) / longestMs
  const baselineOf = (index: number): number => top + ROW_PADDING + (index + 1) * BAR_PITCH - 5
  const elements = [
    `<path class="rule" d="M${MARGIN} ${top} H${WIDTH - MARGIN}"/>`,
    text(MARGIN, baselineOf(0), PHASE_LABELS[phase], 'heading')
  ]
  for (const [index, first] of measured.rows.entries()) {
    const className = first.contender === 'cachemesh' ? 'ours' : 'other'
    const y = baselineOf(index)
    elements.push(text(BARS_LEFT - NAME_WIDTH, y, labelOf(first), className))
    for (const result of row) {
      const bar = result.measured.rows[index] as Row
      const ms = latencyMsOf(bar)
      const value = isSaturated(bar) ? `${rounded(ms)}${SATURATED_MARK}` : rounded(ms)
      const x = leftOf(grid, result.roundTripMs)
      const width = Math.max(1, Math.round(ms * pixelsPerMs))
      const box = `x="${x}" y="${y - BAR_HEIGHT + 2}" width="${width}" height="${BAR_HEIGHT}"`
      elements.push(`<rect class="bar ${className}" ${box} rx="2"/>`, text(x + width + 6, y, value, className))
    }
  }
  return elements
}

function latencyMsOf(row: Row): number {
  return medianOf(row, 'page p50')
}

function labelOf({ contender }: Row): string {
  return CONTENDER_LABELS[contender as ContenderName]
}

function leftOf({ roundTripsMs, columnWidth }: Grid, roundTripMs: number): number {
  return Math.round(BARS_LEFT + roundTripsMs.indexOf(roundTripMs) * columnWidth)
}

function rounded(ms: number): string {
  return ms >= 10 ? String(Math.round(ms)) : ms.toPrecision(2)
}

function text(x: number, y: number, content: string, className = 'other'): string {
  return `<text class="${className}" x="${x}" y="${y}">${content}</text>`
}
