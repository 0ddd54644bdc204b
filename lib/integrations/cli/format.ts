/** Turns numbers, keys, values and rows into text. Nothing here depends on the terminal or on the time. */
import type { Key, Member } from '../../index.ts'
import { stragglerSentences } from '../shared/stragglers.ts'
import { type Line, textLines } from './call.ts'

/** A column of a table. */
export interface Column<Row> {
  readonly title: string
  /** Numbers are aligned to the right. */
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

/** A paragraph for each straggler, to stand below a table of these members. */
export function stragglerNotes(members: readonly Pick<Member, 'name' | 'straggler'>[]): Line[] {
  const stragglers = members.filter(({ straggler }) => straggler)
  return textLines(stragglers.flatMap(({ name }) => ['', ...stragglerSentences(name)]))
}

/** Formats a share from 0 to 1. It never rounds up to 100 %, because a hit ratio of 99.9 % still has misses. */
export function percentText(share: number | null): string {
  if (share === null) return '–'
  return `${share === 1 ? 100 : Math.min(Math.round(share * 100), 99)} %`
}

/** The key as one would write it on the command line, apart from the quotes of the shell. It is always one line. */
export function keyText(key: Key): string {
  return typeof key === 'string' && !/^["[]|\p{Cc}/u.test(key) ? key : JSON.stringify(key)
}

/**
 * JSON, extended to the other types that caches store: Maps and Sets become lists, bytes Base64, and bigints strings.
 */
export function jsonText(value: unknown, indent?: number): string {
  const replace = function (this: Record<string, unknown>, name: string, plain: unknown): unknown {
    // `plain` is the result of `toJSON`, which turns a Buffer into a list of numbers. The holder has the original.
    const original = this[name]
    if (typeof original === 'bigint') return String(original)
    if (original instanceof Map || original instanceof Set) return [...original]
    if (original instanceof ArrayBuffer) return Buffer.from(original).toString('base64')
    if (!ArrayBuffer.isView(original)) return plain
    return Buffer.from(original.buffer, original.byteOffset, original.byteLength).toString('base64')
  }
  return JSON.stringify(value, replace, indent)
}
