/**
 * The recent history of keys, for `explain`. A ring stores the last few thousand lines. Hits and writes are left out,
 * because there are too many. Each record has the time of its write.
 */
import { cutText } from '../cut-text.ts'

const LINES_MAX = 4_096
const LINE_UNITS_MAX = 300

export interface HistoryLine {
  readonly atMs: number
  readonly what: string
}

export class KeyHistory {
  readonly #now: () => number
  readonly #lines: (HistoryLine & { readonly namespace: string; readonly key: string })[] = []
  #next = 0

  constructor(now: () => number) {
    this.#now = now
  }

  note(namespace: string, key: string, what: string): void {
    this.#lines[this.#next] = { namespace, key, atMs: this.#now(), what: cutText(what, LINE_UNITS_MAX) }
    this.#next = (this.#next + 1) % LINES_MAX
  }

  /** The last lines of a key, oldest first. */
  of(namespace: string, key: string, linesMax: number): HistoryLine[] {
    const oldestFirst = [...this.#lines.slice(this.#next), ...this.#lines.slice(0, this.#next)]
    return oldestFirst.filter(line => line.key === key && line.namespace === namespace).slice(-linesMax)
  }
}
