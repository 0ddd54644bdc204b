/** Turns numbers, keys, values and rows into text. Nothing here depends on the terminal or on the time. */
import type { Key } from '../../index.ts'
import type { Line } from './call.ts'

/** A column of a table. */
export interface Column<Row> {
  readonly title: string
  /** Numbers stand at the right. */
  readonly isNumber?: boolean
  text(row: Row): string
}

/** An aligned table. Rows that need the attention of the reader are marked. */
export function table<Row>(
  columns: readonly Column<Row>[],
  rows: readonly Row[],
  needsAttention: (row: Row) => boolean = () => false
): Line[] {
  const aligned = columns.map(({ title, text, isNumber }) => {
    const cells = [title, ...rows.map(text)]
    const width = Math.max(...cells.map(cell => cell.length))
    return cells.map(cell => (isNumber ? cell.padStart(width) : cell.padEnd(width)))
  })
  const lineAt = (index: number): string => {
    const cells = aligned.map(column => column[index])
    return cells.join('  ').trimEnd()
  }
  return [
    { text: lineAt(0), style: 'bold' },
    ...rows.map((row, i) => ({ text: lineAt(i + 1), style: needsAttention(row) ? ('yellow' as const) : undefined }))
  ]
}

/** A share of 1. Only all is 100 %: 99.9 % of hits still has misses. */
export function percentText(share: number | null): string {
  if (share === null) return '–'
  return `${share === 1 ? 100 : Math.min(Math.round(share * 100), 99)} %`
}

/** The key as one would write it on the command line, apart from the quotes of the shell. It is always one line. */
export function keyText(key: Key): string {
  return typeof key === 'string' && !/^["[]|\p{Cc}/u.test(key) ? key : JSON.stringify(key)
}

/** `a`, `a and b`, `a, b and c`. */
export function listText(items: readonly string[]): string {
  return [items.slice(0, -1).join(', '), ...items.slice(-1)].filter(part => part !== '').join(' and ')
}

/** Caches also store what JSON does not know. Maps and Sets become lists, bytes Base64, and large integers strings. */
export function jsonText(value: unknown, indent?: number): string {
  const replace = function (this: Record<string, unknown>, name: string, plain: unknown): unknown {
    // JSON has asked the value for its own form already, and that of a Buffer is a list of numbers.
    const original = this[name]
    if (typeof original === 'bigint') return String(original)
    if (original instanceof Map || original instanceof Set) return [...original]
    if (original instanceof ArrayBuffer) return Buffer.from(original).toString('base64')
    if (!ArrayBuffer.isView(original)) return plain
    return Buffer.from(original.buffer, original.byteOffset, original.byteLength).toString('base64')
  }
  return JSON.stringify(value, replace, indent)
}
