/**
 * Shows answers. In a pipe or a file they are plain text, one after the other. On a terminal, important lines have a
 * colour, and an update takes the place of the answer before.
 */
import { clearScreenDown, moveCursor } from 'node:readline'
import { styleText } from 'node:util'
import type { Answer, Line } from './call.ts'
import { jsonText } from './format.ts'

export class Terminal {
  readonly #isJson: boolean
  /** The lines of the latest update, which the next one replaces. */
  #updatedLines = 0

  constructor({ isJson }: { isJson: boolean }) {
    this.#isJson = isJson
  }

  show({ lines, json, isUpdate = false }: Answer): void {
    if (this.#isJson) return this.#write([{ text: jsonText(json) }])
    if (!isUpdate || !process.stdout.isTTY) return this.#write(lines)
    // Some containers have a terminal without a size.
    const columns = process.stdout.columns || 80
    const rows = process.stdout.rows || 24
    // Lines that wrap or scroll away could not be replaced.
    const visible = lines.slice(0, rows - 1).map(({ text, style }) => ({ text: fitted(text, columns), style }))
    moveCursor(process.stdout, 0, -this.#updatedLines)
    clearScreenDown(process.stdout)
    this.#updatedLines = visible.length
    this.#write(visible)
  }

  #write(lines: readonly Line[]): void {
    process.stdout.write(lines.map(line => `${styled(line)}\n`).join(''))
  }
}

/** Escapes control characters, so that untrusted text cannot control the terminal or forge a line. */
export function harmless(text: string): string {
  return text.replace(/\p{Cc}/gu, character => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`)
}

function styled({ text, style }: Line): string {
  // `hasColors` respects NO_COLOR.
  const hasStyle = style !== undefined && process.stdout.isTTY && process.stdout.hasColors()
  return hasStyle ? styleText(style, harmless(text)) : harmless(text)
}

function fitted(text: string, columns: number): string {
  return text.length <= columns ? text : `${text.slice(0, columns - 1)}…`
}
