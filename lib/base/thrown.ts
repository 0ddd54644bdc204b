/** Reads the errors of applications and drivers. Any value may be thrown, getters may throw, and a message may be very long. */
import { cutText } from './cut-text.ts'

/** The longest name or code. */
export const NAME_UNITS_MAX = 100
/** The longest message, field or stack. */
export const TEXT_UNITS_MAX = 2_000

/** A short text for a log line or another error. It never throws. */
export function errorText(thrown: unknown, thrower = 'it'): string {
  if (!isObject(thrown))
    return cutText(typeof thrown === 'string' ? thrown : `${thrower} threw ${String(thrown)}`, TEXT_UNITS_MAX)
  // Node gives no message if all addresses of a host refuse a connection.
  const instead = textOr(`${thrower} threw a value without a message`, fieldOf(thrown, 'code'), NAME_UNITS_MAX)
  return textOr(instead, fieldOf(thrown, 'message'), TEXT_UNITS_MAX)
}

export function fieldOf(object: object, name: string): unknown {
  return attempt(() => (object as Record<string, unknown>)[name])
}

/** Returns undefined if `work` throws, as it may for a getter, a proxy or malformed text. */
export function attempt<T>(work: () => T): T | undefined {
  try {
    return work()
  } catch {
    return undefined
  }
}

export function textOr(fallback: string, text: unknown, unitsMax: number): string {
  return typeof text === 'string' && text !== '' ? cutText(text, unitsMax) : fallback
}

export function isObject(value: unknown): value is object {
  return (typeof value === 'object' && value !== null) || typeof value === 'function'
}
