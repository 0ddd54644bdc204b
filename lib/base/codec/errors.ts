/**
 * Errors of loaders as text, and errors rebuilt from that text.
 *
 * A load often runs in another process than its caller. Unchanged errors would make `instanceof NotFound` true for one
 * key in N, when the load ran in the caller's process. So each error is taken apart and rebuilt, even if it never
 * leaves the process. It keeps its name, message, code, three causes, and its fields that are strings, numbers or
 * booleans. Objects in fields stay here: drivers keep requests with passwords there, and errors end up in logs.
 *
 * Encoding trusts no part of an error. Decoding accepts any text, because it may come from another process.
 */
import { cutText } from '../cut-text.ts'
import { attempt, errorText, fieldOf, isObject, NAME_UNITS_MAX, TEXT_UNITS_MAX, textOr } from '../thrown.ts'

/** The largest encoded failure, in bytes of UTF-8. A longer one is reduced to name, code, status and a part of the message. */
export const FAILURE_BYTES_MAX = 8 * 1024

/** A rebuilt error of a loader. */
export type LoadFailure = Error & Record<string, unknown>

const CAUSES_MAX = 3
const FIELDS_MAX = 50
const STACK_LINES_MAX = 4
/** A message of this length fits into `FAILURE_BYTES_MAX`, even if each code unit takes six bytes in JSON. */
const SHORT_MESSAGE_UNITS_MAX = 1_000

/** The first two are encoded apart from the fields. The others may be raw HTTP text, with credentials. */
const RESERVED_FIELDS = new Set(['stack', 'cause', 'request', 'response', 'headers', 'config', 'options'])

const STATUS_FIELDS = ['status', 'statusCode']

/** The JSON of a failure. Fields of the application stand beside these. */
interface Encoded {
  readonly name?: unknown
  readonly message?: unknown
  readonly code?: unknown
  readonly stack?: unknown
  readonly cause?: unknown
}

export function encodeFailure(thrown: unknown): string {
  const whole = describe(thrown, CAUSES_MAX)
  const text = JSON.stringify(whole)
  if (Buffer.byteLength(text) <= FAILURE_BYTES_MAX) return text
  const { name, message, code } = whole
  return JSON.stringify({ ...statusOf(thrown), name, message: cutText(message, SHORT_MESSAGE_UNITS_MAX), code })
}

export function decodeFailure(text: string): LoadFailure {
  const encoded = text.length <= FAILURE_BYTES_MAX ? attempt((): unknown => JSON.parse(text)) : undefined
  return rebuild(isObject(encoded) ? encoded : { message: 'the loader failed; how is not known' }, CAUSES_MAX)
}

/** The numbers in `status` and `statusCode`, where HTTP clients and frameworks keep the status of an error. */
export function statusOf(thrown: unknown): { readonly status?: number; readonly statusCode?: number } {
  if (!isObject(thrown)) return {}
  const fields = STATUS_FIELDS.map(name => [name, fieldOf(thrown, name)])
  return Object.fromEntries(fields.filter(([, value]) => Number.isInteger(value)))
}

function describe(thrown: unknown, causesLeft: number): Encoded & { readonly message: string } {
  const message = errorText(thrown, 'the loader')
  if (!isObject(thrown)) return { name: 'Error', message }
  const cause = causeOf(thrown)
  return {
    ...fieldsOf(thrown),
    ...statusOf(thrown),
    name: textOr('Error', fieldOf(thrown, 'name'), NAME_UNITS_MAX),
    message,
    code: flat(fieldOf(thrown, 'code'), NAME_UNITS_MAX),
    stack: stackFrames(fieldOf(thrown, 'stack')),
    cause: cause === undefined || causesLeft === 0 ? undefined : describe(cause, causesLeft - 1)
  }
}

/**
 * If a disposal fails after an error, `using` throws a SuppressedError, whose message names neither failure. The first
 * error stands in as its cause.
 */
function causeOf(error: object): unknown {
  return (
    fieldOf(error, 'cause') ?? (fieldOf(error, 'name') === 'SuppressedError' ? fieldOf(error, 'suppressed') : undefined)
  )
}

/** The frames of a stack trace, without the name and message in front of them. */
function stackFrames(stack: unknown): string | undefined {
  if (typeof stack !== 'string') return undefined
  const frames = stack
    .slice(0, 20_000)
    .split('\n')
    .filter(line => line.startsWith('    at '))
  return cutText(frames.slice(0, STACK_LINES_MAX).join('\n'), TEXT_UNITS_MAX)
}

function fieldsOf(object: object): Record<string, unknown> {
  const names = attempt(() => enumerableNames(object).filter(isFieldName)) ?? []
  return Object.fromEntries(names.map(name => [name, flat(fieldOf(object, name), TEXT_UNITS_MAX)]))
}

/** Inherited names count too, because `http-errors` keeps fields such as `expose` in the prototype. */
function enumerableNames(object: object): string[] {
  const names: string[] = []
  for (const name in object) if (names.push(name) === FIELDS_MAX) break
  return names
}

function rebuild(encoded: Encoded, causesLeft: number): LoadFailure {
  const name = textOr('Error', encoded.name, NAME_UNITS_MAX)
  const error = new Error(typeof encoded.message === 'string' ? encoded.message : '') as LoadFailure
  setHidden(error, 'name', name)
  // The local stack is omitted, because the error did not occur here.
  const frames = typeof encoded.stack === 'string' ? `\n${encoded.stack}` : ''
  setHidden(error, 'stack', `${name}: ${error.message}${frames}`)
  for (const [field, value] of Object.entries(encoded)) if (isFieldName(field) && !isObject(value)) error[field] = value
  if (causesLeft > 0 && isObject(encoded.cause)) setHidden(error, 'cause', rebuild(encoded.cause, causesLeft - 1))
  return error
}

/** False for reserved names, and for names like `toString` and `__proto__` that would hide a part of the prototype. */
function isFieldName(name: string): boolean {
  return !RESERVED_FIELDS.has(name) && !(name in Error.prototype) && name.length <= NAME_UNITS_MAX
}

/** A string, number or boolean, and undefined for any other value. */
function flat(value: unknown, unitsMax: number): unknown {
  if (typeof value === 'string') return cutText(value, unitsMax)
  return typeof value === 'boolean' || Number.isFinite(value) ? value : undefined
}

function setHidden(error: LoadFailure, name: string, value: unknown): void {
  Object.defineProperty(error, name, { value, enumerable: false, writable: true, configurable: true })
}
