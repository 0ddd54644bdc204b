/** Checks the arguments and options of the calls of `cachemesh/lock`. */
import { inspect } from 'node:util'
import { type Duration, MeshError } from '../../index.ts'
import { timeText } from '../shared/amounts.ts'
import { durationMsOf, isTemporalDuration } from '../shared/duration.ts'

interface DurationOption {
  readonly what: string
  readonly usual: Duration
  readonly msMin: number
  readonly msMax: number
}

const DAY_MS = 86_400_000
/** With room for the rest of its key. */
const NAME_LENGTH_MAX = 1_000

/** The default outlasts the takeover after a fault, in which a renewal may wait for 5 s. */
export const LEASE: DurationOption = { what: 'the ttl of a lock', usual: '10s', msMin: 1_000, msMax: DAY_MS }
export const WAIT: DurationOption = { what: 'the wait for a lock or a tick', usual: '30s', msMin: 1, msMax: DAY_MS }
export const TICK: DurationOption = { what: 'the ttl of a tick', usual: '1h', msMin: 1_000, msMax: 400 * DAY_MS }

export function durationMs({ what, usual, msMin, msMax }: DurationOption, given: Duration = usual): number {
  const ms = durationMsOf(given, what)
  if (ms >= msMin && ms <= msMax) return ms
  const expected = `a duration from ${timeText(msMin)} to ${timeText(msMax)}`
  throw refusal(what, expected, given, `Write '${usual}', or a number of milliseconds.`)
}

export function signalOf(given: unknown): AbortSignal | undefined {
  if (given === undefined || given instanceof AbortSignal) return given
  throw refusal('signal', 'an AbortSignal', given, 'Pass the signal of an AbortController.')
}

export function checkOptions<Options extends object>(
  call: string,
  options: Options | undefined,
  known: readonly (keyof Options & string)[]
): Partial<Options> {
  if (options === undefined) return {}
  const advice = `Its options are ${known.join(', ')}.`
  if (typeof options !== 'object' || options === null)
    throw refusal(`the options of ${call}`, 'an object', options, advice)
  const unknown = Object.keys(options).find(name => !known.includes(name as never))
  if (unknown !== undefined) throw refusal(`each option of ${call}`, 'a known one', unknown, advice)
  return options
}

export function checkCall<Options extends object>(
  call: string,
  args: { readonly name: unknown; readonly work?: unknown },
  options: Options | undefined,
  known: readonly (keyof Options & string)[]
): Partial<Options> {
  const { name, work } = args
  if (typeof name !== 'string' || name === '' || name.length > NAME_LENGTH_MAX) {
    const expected = `a string of 1 to ${NAME_LENGTH_MAX} characters`
    throw refusal(`the name in ${call}`, expected, name, "Name what it protects, like 'invoice:42'.")
  }
  if ('work' in args && typeof work !== 'function')
    throw refusal(`the work in ${call}`, 'a function', work, `Write locks.${call}(name, async () => …).`)
  return checkOptions(call, options, known)
}

function refusal(what: string, expected: string, given: unknown, advice: string): MeshError {
  const got = isTemporalDuration(given) ? given : inspect(given, { depth: 0, maxStringLength: 60 })
  return new MeshError('ERR_MESH_OPTION', `Expected ${what} to be ${expected}, got ${got}. ${advice}`)
}
