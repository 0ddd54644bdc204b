/**
 * Parses keys, values and durations from the command line. This happens before the command connects to a mesh, so a
 * mistake is reported at once.
 */
import type { Duration, Key } from '../../index.ts'
import { msOf } from '../shared/amounts.ts'
import { WrongUsage } from './call.ts'

const MS_PER_HOUR = 3_600_000

/**
 * A key is a plain string, unless it begins with a bracket or a quote. Then it is JSON: `["user",42]` is a list key,
 * and quotes escape a string that begins with a bracket.
 */
export function parseKey(text: string): Key {
  if (!/^["[]/.test(text)) return text
  try {
    return JSON.parse(text) as Key
  } catch {
    throw new WrongUsage(
      `Expected JSON for a key that begins with ${text[0]}, got ${text}. The shell removes quotes, so write the key in single ones: '["user",42]'`
    )
  }
}

export function parseValue(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    throw new WrongUsage(
      `Expected the value as JSON, got ${text}. Write it in single quotes: '{"price":30}', or for a string '"lamp"'`
    )
  }
}

export function parseTtl(text: string | undefined): Duration | 'forever' {
  if (text === undefined) {
    throw new WrongUsage('The value needs a time to live. Add --ttl 10m, or --ttl forever.')
  }
  if (text !== 'forever') durationMs('ttl', text, Number.POSITIVE_INFINITY)
  return text as Duration | 'forever'
}

export function wholeNumber(name: string, text: string, min: number, max: number): number {
  const number = Number(text)
  if (/^\d+$/.test(text) && number >= min && number <= max) return number
  throw new WrongUsage(`Expected ${name} as a whole number from ${min} to ${max}, got '${text}'.`)
}

export function durationMs(option: string, text: string, msMax: number): number {
  const ms = msOf(text) ?? 0
  if (ms > 0 && ms <= msMax) return ms
  const most = msMax === Number.POSITIVE_INFINITY ? '' : ` up to ${msMax / MS_PER_HOUR}h`
  throw new WrongUsage(`Expected --${option} as a time above 0${most}, got '${text}'. Write it like 500ms, 30s or 5m.`)
}
