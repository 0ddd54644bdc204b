/** Commands on a sorted set, which is a Map from member to score. */
import type { Edit } from '../../base/codec/edits.ts'
import {
  type Command,
  type CommandArguments,
  type CommandReply,
  countOf,
  integerOf,
  Refusal,
  SYNTAX_ERROR,
  textOf,
  wordOf
} from './outcome.ts'
import { bytesOfName, edited, nameOf, partsOf, textOfScore } from './parts.ts'
import { firstPlace, type Places, placesBetween, type Ranked, type Select, scoreOf, selectBetween } from './ranges.ts'

type Scores = ReadonlyMap<string, number>

/** The members of sorted sets in their order. A set that is read and changed in turn is not sorted each time. */
const orders = new WeakMap<object, Ranked[]>()
/** With more edits than this, sorting again is faster than moving each member. */
const MOVED_MAX = 100

function inOrder(scores: Scores): readonly Ranked[] {
  const known = orders.get(scores)
  if (known !== undefined) return known
  const sorted = [...scores].sort(compare)
  orders.set(scores, sorted)
  return sorted
}

/** Equal scores are in the order of the names. */
function compare([a, low]: Ranked, [b, high]: Ranked): number {
  if (low !== high) return low < high ? -1 : 1
  if (a === b) return 0
  if (isPlain(a) && isPlain(b)) return a < b ? -1 : 1
  return Buffer.compare(bytesOfName(a), bytesOfName(b))
}

/**
 * Plain names sort like their bytes, so they need no encoding. An application may have stored names that are no
 * strings.
 */
function isPlain(name: string): boolean {
  return typeof name === 'string' && !/[\0\ud800-\udfff]/.test(name)
}

/** Moves the members to their new places. It must run before the edits are made. */
export function reorder(value: unknown, edits: readonly Edit[]): void {
  const order = orders.get(value as object)
  if (order === undefined) return
  if (edits.length > MOVED_MAX) {
    orders.delete(value as object)
    return
  }
  for (const [member, score] of edits as [string, number?][]) {
    const old = (value as Scores).get(member)
    if (old !== undefined) order.splice(placeOf(order, [member, old]), 1)
    if (score !== undefined) order.splice(placeOf(order, [member, score]), 0, [member, score])
  }
}

function placeOf(order: readonly Ranked[], member: Ranked): number {
  return firstPlace(order, other => compare(other, member) >= 0)
}

/** `ZADD` with all its options. */
export const addScores: Command = (given, held) => {
  const { options, pairs } = addOptionsOf(given)
  const isNew = options.has('NX')
  const isOld = options.has('XX')
  const isHigher = options.has('GT')
  const isLower = options.has('LT')
  const scores = partsOf('zset', held)
  const changes = new Map<string, number>()
  let added = 0
  let updated = 0
  let sum: number | undefined
  for (const [member, given] of pairs) {
    const old = changes.get(member) ?? scores.get(member)
    const score = options.has('INCR') ? (old ?? 0) + given : given
    if (Number.isNaN(score)) throw new Refusal('ERR resulting score is not a number (NaN)')
    const isRefused = old === undefined ? isOld : isNew || (isHigher && score <= old) || (isLower && score >= old)
    if (isRefused) continue
    sum = score
    if (old === undefined) added++
    else if (score !== old) updated++
    if (score !== old) changes.set(member, score)
  }
  const count = options.has('CH') ? added + updated : added
  const reply = options.has('INCR') ? (sum === undefined ? null : textOfScore(sum)) : count
  return { reply, ...edited('zset', held, [...changes]) }
}

const ADD_OPTIONS: ReadonlySet<string> = new Set(['NX', 'XX', 'GT', 'LT', 'CH', 'INCR'])

function addOptionsOf(given: CommandArguments) {
  const first = given.findIndex(word => !ADD_OPTIONS.has(wordOf(word)))
  const options = new Set(given.slice(0, first).map(wordOf))
  const rest = first === -1 ? [] : given.slice(first)
  if (rest.length === 0 || rest.length % 2 === 1) throw new Refusal(SYNTAX_ERROR)
  const hasAll = (...words: string[]): boolean => words.every(word => options.has(word))
  if (hasAll('NX', 'XX')) throw new Refusal('ERR XX and NX options at the same time are not compatible')
  if (hasAll('GT', 'NX') || hasAll('LT', 'NX') || hasAll('GT', 'LT'))
    throw new Refusal('ERR GT, LT, and/or NX options at the same time are not compatible')
  if (options.has('INCR') && rest.length > 2)
    throw new Refusal('ERR INCR option supports a single increment-element pair')
  const pairs: Ranked[] = []
  for (let i = 0; i < rest.length; i += 2) pairs.push([nameOf(rest[i + 1]), scoreOf(textOf(rest[i]))])
  return { options, pairs }
}

export const addToScore: Command = (given, ...rest) => addScores([Buffer.from('INCR'), ...given], ...rest)

export const getScores: Command = (given, held) => {
  const scores = partsOf('zset', held)
  return {
    reply: given.map(member => {
      const score = scores.get(nameOf(member))
      return score === undefined ? null : textOfScore(score)
    })
  }
}

export const getScore: Command = (given, held, terms) => {
  const [score = null] = getScores(given, held, terms).reply as readonly CommandReply[]
  return { reply: score }
}

/** `ZRANK`, and `ZREVRANK` if the highest score comes first. */
export function rank(isReversed: boolean): Command {
  return ([member], held) => {
    const scores = partsOf('zset', held)
    const name = nameOf(member)
    const score = scores.get(name)
    if (score === undefined) return { reply: null }
    const place = placeOf(inOrder(scores), [name, score])
    return { reply: isReversed ? scores.size - 1 - place : place }
  }
}

/** `ZRANGE`. The older commands are this one with fixed options. */
export function range(...fixed: readonly string[]): Command {
  return ([first, last, ...given], held) => {
    const { by, isReversed, withScores, offset, count } = rangeOptionsOf(given, fixed)
    const select = selectOf(by, first as Buffer, last as Buffer, isReversed)
    const members = inOrder(partsOf('zset', held))
    const chosen = offset < 0 ? [] : pageOf(members, select(members), isReversed, offset, count)
    return { reply: repliesOf(chosen, withScores) }
  }
}

/** Some members of a range, from one of its ends. A negative count takes all behind the offset. */
function pageOf(members: readonly Ranked[], [start, end]: Places, isReversed: boolean, offset: number, count: number) {
  const size = Math.min(end - start - offset, count < 0 ? members.length : count)
  if (size <= 0) return []
  const first = isReversed ? end - offset - size : start + offset
  const page = members.slice(first, first + size)
  return isReversed ? page.reverse() : page
}

/** Only `ZRANGE` itself has them. */
const CHOICES: ReadonlySet<string> = new Set(['BYSCORE', 'BYLEX', 'REV'])

type Order = 'place' | 'score' | 'name'

function selectOf(by: Order, first: Buffer, last: Buffer, isReversed = false): Select {
  if (by !== 'place') return isReversed ? selectBetween(by, last, first) : selectBetween(by, first, last)
  const select = placesBetween(first, last)
  return members => {
    const [start, end] = select(members)
    return isReversed ? [members.length - end, members.length - start] : [start, end]
  }
}

function rangeOptionsOf(given: CommandArguments, fixed: readonly string[]) {
  const options = [...fixed.map(word => Buffer.from(word)), ...given]
  let [by, isReversed, withScores]: [Order, boolean, boolean] = ['place', false, false]
  // Redis takes a count of -1 for none, also where it allows none.
  let offset = 0
  let count = -1
  for (let i = 0; i < options.length; i++) {
    const word = wordOf(options[i])
    if (fixed.length > 0 && i >= fixed.length && CHOICES.has(word)) throw new Refusal(SYNTAX_ERROR)
    if (word === 'BYSCORE' && by === 'place') by = 'score'
    else if (word === 'BYLEX' && by === 'place') by = 'name'
    else if (word === 'REV' && !isReversed) isReversed = true
    else if (word === 'WITHSCORES') withScores = true
    else if (word === 'LIMIT' && i + 2 < options.length)
      [offset, count] = [integerOf(options[++i]), integerOf(options[++i])]
    else throw new Refusal(SYNTAX_ERROR)
  }
  if (count !== -1 && by === 'place')
    throw new Refusal(`${SYNTAX_ERROR}, LIMIT is only supported in combination with either BYSCORE or BYLEX`)
  if (withScores && by === 'name')
    throw new Refusal(`${SYNTAX_ERROR}, WITHSCORES not supported in combination with BYLEX`)
  return { by, isReversed, withScores, offset: by === 'place' ? 0 : offset, count }
}

function repliesOf(members: readonly Ranked[], withScores: boolean): CommandReply[] {
  return members.map(([name, score]) => (withScores ? [bytesOfName(name), textOfScore(score)] : bytesOfName(name)))
}

export function countRange(by: Order): Command {
  return ([first, last], held) => {
    const select = selectOf(by, first as Buffer, last as Buffer)
    const [start, end] = select(inOrder(partsOf('zset', held)))
    return { reply: end - start }
  }
}

export function removeRange(by: Order): Command {
  return ([first, last], held) => {
    const select = selectOf(by, first as Buffer, last as Buffer)
    const members = inOrder(partsOf('zset', held))
    const removed = members.slice(...select(members))
    const edits = removed.map(([member]) => [member])
    return { reply: removed.length, ...edited('zset', held, edits) }
  }
}

/** `ZPOPMIN` and `ZPOPMAX`. Without a count, the member and its score are no pair in a list. */
export function popMembers(isReversed: boolean): Command {
  return ([count, ...more], held) => {
    if (more.length > 0) throw new Refusal(SYNTAX_ERROR)
    const wanted = count === undefined ? 1 : countOf(count)
    const members = inOrder(partsOf('zset', held))
    const popped = pageOf(members, [0, members.length], isReversed, 0, wanted)
    const replies = repliesOf(popped, true)
    const edits = popped.map(([member]) => [member])
    return { reply: count === undefined ? replies.flat() : replies, ...edited('zset', held, edits) }
  }
}
