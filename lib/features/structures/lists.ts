/** Commands on a list, which is an array of Buffers. */
import {
  bytesOf,
  type Command,
  type CommandArguments,
  countOf,
  integerOf,
  Refusal,
  SYNTAX_ERROR,
  wordOf
} from './outcome.ts'
import { copied, edited, partsOf } from './parts.ts'
import { placesBetween } from './ranges.ts'

type End = 'left' | 'right'

/** `LPUSH` and `RPUSH`, and `LPUSHX` and `RPUSHX` for a list that exists. The last argument is the outermost. */
export function push(end: End, needsList = false): Command {
  return (given, held) => {
    const items = partsOf('list', held)
    if (needsList && held === undefined) return { reply: 0 }
    const pushed = (end === 'left' ? given.toReversed() : given).map(copied)
    const edits = [[end === 'left' ? 0 : items.length, 0, ...pushed]]
    return { reply: items.length + given.length, ...edited('list', held, edits) }
  }
}

/** `LPOP` and `RPOP`. Without a count they return the value alone. */
export function pop(end: End): Command {
  return ([count], held) => {
    const wanted = count === undefined ? 1 : countOf(count)
    const items = partsOf('list', held)
    if (held === undefined) return { reply: null }
    const at = end === 'left' ? 0 : Math.max(0, items.length - wanted)
    const popped = items.slice(at, at + wanted).map(bytesOf)
    if (end === 'right') popped.reverse()
    const edits = popped.length === 0 ? [] : [[at, popped.length]]
    return { reply: count === undefined ? (popped[0] ?? null) : popped, ...edited('list', held, edits) }
  }
}

export const countItems: Command = (_, held) => ({ reply: partsOf('list', held).length })

export const listItems: Command = ([first, last], held) => {
  const select = placesBetween(first, last)
  const items = partsOf('list', held)
  return { reply: items.slice(...select(items)).map(bytesOf) }
}

export const trim: Command = ([first, last], held) => {
  const select = placesBetween(first, last)
  const items = partsOf('list', held)
  const [start, end] = select(items)
  const edits = [
    [end, items.length],
    [0, start]
  ]
  return { reply: 'OK', ...(end - start < items.length && edited('list', held, edits)) }
}

export const getItem: Command = ([place], held) => {
  const items = partsOf('list', held)
  const item = held && items.at(integerOf(place))
  return { reply: item === undefined ? null : bytesOf(item) }
}

export const setItem: Command = ([place, value], held) => {
  const items = partsOf('list', held)
  if (held === undefined) throw new Refusal('ERR no such key')
  const given = integerOf(place)
  const at = given < 0 ? given + items.length : given
  if (items[at] === undefined) throw new Refusal('ERR index out of range')
  return { reply: 'OK', ...edited('list', held, [[at, 1, copied(value)]]) }
}

/** A negative count removes from the end, and 0 removes all. */
export const removeItems: Command = ([given, value], held) => {
  const count = integerOf(given)
  const items = partsOf('list', held)
  const chosen = placesOf(items, value as Buffer, count < 0, Math.abs(count) || items.length)
  const one = chosen[0]
  const other = chosen.at(-1)
  if (one === undefined || other === undefined) return { reply: 0 }
  const removed = new Set(chosen)
  const first = Math.min(one, other)
  const last = Math.max(one, other)
  const between = items.slice(first, last + 1).filter((_, i) => !removed.has(first + i))
  return { reply: removed.size, ...edited('list', held, [[first, last + 1 - first, ...between]]) }
}

/** The first `wanted` places of an item, counted from one end of the list. */
function placesOf(items: readonly Uint8Array[], value: Buffer, isReversed: boolean, wanted: number): number[] {
  const places: number[] = []
  for (let i = 0; i < items.length && places.length < wanted; i++) {
    const place = isReversed ? items.length - 1 - i : i
    const item = items[place]
    if (value.equals(item instanceof Uint8Array ? item : bytesOf(item))) places.push(place)
  }
  return places
}

export const insert: Command = ([side, pivot, value], held) => {
  const word = wordOf(side)
  if (word !== 'BEFORE' && word !== 'AFTER') throw new Refusal(SYNTAX_ERROR)
  const items = partsOf('list', held)
  const [place] = placesOf(items, pivot as Buffer, false, 1)
  if (place === undefined) return { reply: held === undefined ? 0 : -1 }
  const at = word === 'BEFORE' ? place : place + 1
  return { reply: items.length + 1, ...edited('list', held, [[at, 0, copied(value)]]) }
}

export const findItem: Command = ([value, ...options], held) => {
  const { rank, count, longest } = findOptionsOf(options)
  const items = partsOf('list', held)
  const isNear = (place: number): boolean => (rank < 0 ? items.length - 1 - place : place) < (longest || items.length)
  const wanted = count === 0 ? items.length : Math.abs(rank) - 1 + (count ?? 1)
  const places = placesOf(items, value as Buffer, rank < 0, wanted).filter(isNear)
  const found = places.slice(Math.abs(rank) - 1)
  return { reply: count === undefined ? (found[0] ?? null) : found }
}

function findOptionsOf(options: CommandArguments) {
  let [rank, longest]: [number, number] = [1, 0]
  let count: number | undefined
  for (let i = 0; i < options.length; i += 2) {
    const word = wordOf(options[i])
    const given = options[i + 1]
    if (given === undefined || !['RANK', 'COUNT', 'MAXLEN'].includes(word)) throw new Refusal(SYNTAX_ERROR)
    const number = word === 'RANK' ? integerOf(given) : countOf(given, `ERR ${word} can't be negative`)
    if (word === 'RANK') rank = number
    else if (word === 'COUNT') count = number
    else longest = number
    if (rank === 0) throw new Refusal(ZERO_RANK)
  }
  return { rank, count, longest }
}

const ZERO_RANK =
  "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list"
