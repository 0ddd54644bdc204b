/**
 * Warns of durations that are probably meant as seconds. A bare number is milliseconds here, but seconds in many
 * libraries. With `ttl: 60` a value expires after 60 ms, and nothing fails. Each option of a cache is warned of once. A
 * string like '60ms' causes no warning.
 */
import type { Logger } from '../ports/runtime.ts'

const SHORT_TTL_MS = 1_000

export class ShortTtlWarning {
  readonly #log: Logger
  readonly #warned = new Set<string>()

  constructor(log: Logger) {
    this.#log = log
  }

  /** Zero switches the option off. NaN and negative numbers are refused, and no unit would help them. */
  check(value: unknown, option: string, kind: 'cache' | 'counter', name: string): void {
    if (typeof value !== 'number' || !(value > 0 && value < SHORT_TTL_MS)) return
    const what = `${option} of ${kind} '${name}'`
    if (this.#warned.has(what)) return
    this.#warned.add(what)
    const message = `${what} is ${value}, and a number is milliseconds. Write '${value}s' for seconds, or '${value}ms' if that is meant.`
    this.#log.warn({ code: 'CACHEMESH_SHORT_TTL' }, message)
  }
}
