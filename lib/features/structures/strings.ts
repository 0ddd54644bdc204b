/**
 * Commands on a string or a number. A number of Node counts as its string form, and a sum is a number again.
 * So an application can calculate with it.
 */
import { exactSum, sumOf } from './decimals.ts'
import { futureOf } from './lifetimes.ts'
import {
  bytesOf,
  type Command,
  type CommandArguments,
  integerOf,
  type Lifetime,
  type Outcome,
  Refusal,
  SYNTAX_ERROR,
  type Terms,
  textOf,
  wordOf
} from './outcome.ts'

const NOTHING = Buffer.alloc(0)
const TIME_UNIT = /^[EP]X(AT)?$/

export const get: Command = (_, held) => ({ reply: held === undefined ? null : bytesOf(held.value) })

/** `INCR` and its relatives. `byOf` gives the number to add. */
export function add(byOf: (given: CommandArguments) => number): Command {
  return (given, held) => {
    const by = byOf(given)
    const sum = exactSum(held === undefined ? 0 : wholeOf(held.value), by)
    return { reply: sum, change: { value: sum, lifetime: 'kept' } }
  }
}

/** The last sum is a number already. */
function wholeOf(value: unknown): number {
  return Number.isSafeInteger(value) ? (value as number) : integerOf(bytesOf(value))
}

export const addDecimal: Command = ([by], held) => {
  const sum = sumOf(held === undefined ? '0' : textOf(bytesOf(held.value)), textOf(by))
  const isPlain = String(Number(sum)) === sum
  return { reply: Buffer.from(sum), change: { value: isPlain ? Number(sum) : Buffer.from(sum), lifetime: 'kept' } }
}

export const append: Command = ([more = NOTHING], held, terms) => {
  const before = held === undefined ? NOTHING : bytesOf(held.value)
  return written(before, before.length, more, terms)
}

export const setRange: Command = ([offset, more = NOTHING], held, terms) => {
  const at = integerOf(offset)
  if (at < 0) throw new Refusal('ERR offset is out of range')
  const before = held === undefined ? NOTHING : bytesOf(held.value)
  return more.length === 0 ? { reply: before.length } : written(before, at, more, terms)
}

/** Writes `more` over the bytes from `at` on. A gap is filled with zeros. */
export function written(before: Buffer, at: number, more: Buffer, { bytesMax }: Terms): Outcome {
  const length = Math.max(before.length, at + more.length)
  if (length > bytesMax) throw new Refusal('ERR string exceeds maximum allowed size (proto-max-bulk-len)')
  const value = Buffer.alloc(length)
  value.set(before)
  value.set(more, at)
  return { reply: length, change: { value, lifetime: 'kept' } }
}

/** `SET` with all its options. */
export const set: Command = ([value, ...options], held, { now }) => {
  const { onlyNew, onlyOld, returnsOld, keeps, unit, time } = setOptionsOf(options)
  const lifetime = unit === undefined ? (keeps ? 'kept' : 'new') : futureOf(unit, time, now, 'set')
  const before = returnsOld && held !== undefined ? bytesOf(held.value) : null
  if (held === undefined ? onlyOld : onlyNew) return { reply: before }
  return { reply: returnsOld ? before : 'OK', change: isOver(lifetime, now) ? 'delete' : { value, lifetime } }
}

function setOptionsOf(options: CommandArguments) {
  let onlyNew = false
  let onlyOld = false
  let returnsOld = false
  let keeps = false
  let [unit, time]: [string?, Buffer?] = []
  for (let i = 0; i < options.length; i++) {
    const word = wordOf(options[i])
    const isTime = TIME_UNIT.test(word) && unit === undefined && !keeps && i + 1 < options.length
    if (word === 'NX' && !onlyOld) onlyNew = true
    else if (word === 'XX' && !onlyNew) onlyOld = true
    else if (word === 'GET') returnsOld = true
    else if (word === 'KEEPTTL' && unit === undefined) keeps = true
    else if (isTime) [unit, time] = [word, options[++i]]
    else throw new Refusal(SYNTAX_ERROR)
  }
  return { onlyNew, onlyOld, returnsOld, keeps, unit, time }
}

function isOver(lifetime: Lifetime, now: number): boolean {
  return typeof lifetime === 'number' && lifetime <= now
}

export function setWithTime(name: string, unit: string): Command {
  return ([time, value], _, { now }) => ({
    reply: 'OK',
    change: { value, lifetime: futureOf(unit, time, now, name) }
  })
}

export const setNew: Command = ([value], held) =>
  held === undefined ? { reply: 1, change: { value, lifetime: 'new' } } : { reply: 0 }

export const getAndSet: Command = ([value], held) => ({
  reply: held === undefined ? null : bytesOf(held.value),
  change: { value, lifetime: 'new' }
})

export const getAndDelete: Command = (_, held) =>
  held === undefined ? { reply: null } : { reply: bytesOf(held.value), change: 'delete' }

/** `GETEX`, which reads a value and changes its lifetime. */
export const getAndExpire: Command = ([unit, time, ...more], held, { now }) => {
  const word = wordOf(unit)
  const isTimed = TIME_UNIT.test(word) && time !== undefined
  const isKnown = isTimed || (time === undefined && (unit === undefined || word === 'PERSIST'))
  if (!isKnown || more.length > 0) throw new Refusal(SYNTAX_ERROR)
  if (held === undefined) return { reply: null }
  const reply = bytesOf(held.value)
  const lifetime = isTimed ? futureOf(word, time, now, 'getex') : Number.POSITIVE_INFINITY
  return unit === undefined || lifetime === held.expiresAt
    ? { reply }
    : { reply, change: isOver(lifetime, now) ? 'delete' : { lifetime } }
}

/** Deletes the value only if it is still the expected one. So a lock is released by its holder alone. */
export const deleteIfEqual: Command = ([expected = NOTHING], held) =>
  held !== undefined && expected.equals(bytesOf(held.value)) ? { reply: 1, change: 'delete' } : { reply: 0 }
