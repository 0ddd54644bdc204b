/**
 * Commands on a stream, which is an array of entries (`stream-entries.ts`) with a trailer behind them:
 *
 *   [oldest entry, …, newest entry, { lastStreamId, entriesBytes }]
 *
 * So `XADD` edits only the two ends, as a queue does with a list. The trailer also keeps an empty stream and its last
 * id alive, as in Redis. There are no consumer groups.
 */
import type { Edit } from '../../../base/codec/edits.ts'
import {
  type Command,
  type CommandArguments,
  type CommandReply,
  type Held,
  integerOf,
  Refusal,
  SYNTAX_ERROR,
  textOf,
  VALUE_TOO_LARGE,
  wordOf
} from '../outcome.ts'
import { edited, PARTS_MAX, partsOf, type StreamTrailer } from '../parts.ts'
import { firstPlace } from '../ranges.ts'
import {
  entryOf,
  fieldsOf,
  ID_MAX,
  idFrom,
  idOf,
  parseBound,
  parseId,
  SEQUENCE_MAX,
  type StreamId,
  textOfId
} from './stream-entries.ts'

/** The trailer is a part too. */
const ENTRIES_MAX = PARTS_MAX - 1
/** Upper bounds for what the codec adds to an entry, and for the encoded trailer. */
const OVERHEAD_BYTES = { entry: 8, trailer: 96 } as const
/**
 * The share of the largest value that the entries of a capped stream may fill. The rest is for the edits behind them.
 * Without it, each `XADD` to a full stream would encode and replicate all entries again.
 */
const CAPPED_SHARE = 3 / 4
/** The fields and values in one reply. Each becomes an object, and other keys wait meanwhile. */
const REPLY_PARTS_MAX = 2 ** 18
const STREAM_FULL = `${VALUE_TOO_LARGE} Or cap the stream: XADD with MAXLEN or MINID evicts the oldest entries to fit.`

/** A view of a stream. A missing value has no entries. */
class Stream {
  readonly length: number
  readonly lastId: StreamId
  readonly entriesBytes: number
  readonly #held: Held | undefined
  readonly #parts: readonly unknown[]

  constructor(held: Held | undefined) {
    this.#held = held
    this.#parts = partsOf('stream', held)
    const { lastStreamId, entriesBytes } = this.#parts.at(-1) as StreamTrailer
    this.length = this.#parts.length - 1
    this.lastId = parseId(lastStreamId)
    this.entriesBytes = entriesBytes
  }

  at(place: number): Uint8Array {
    return this.#parts[place] as Uint8Array
  }

  /** The place of the first entry with at least this id. */
  placeOf(id: StreamId): number {
    return firstPlace(this.#parts, part => !(part instanceof Uint8Array) || idOf(part) >= id)
  }

  bytesBefore(end: number): number {
    let bytes = 0
    for (let place = 0; place < end; place++) bytes += sizeOf(this.at(place))
    return bytes
  }

  /** The change that appends `added`, and then applies `removals`. */
  changed(removals: readonly Edit[], freedBytes: number, added?: Uint8Array) {
    const trailer: StreamTrailer = {
      lastStreamId: textOfId(added === undefined ? this.lastId : idOf(added)),
      entriesBytes: this.entriesBytes - freedBytes + (added === undefined ? 0 : sizeOf(added))
    }
    const end = added === undefined ? [trailer] : [added, trailer]
    return edited('stream', this.#held, [[this.length, 1, ...end], ...removals])
  }
}

function sizeOf(entry: Uint8Array): number {
  return entry.length + OVERHEAD_BYTES.entry
}

/** `MAXLEN` or `MINID`. With `~`, Redis may keep more entries than asked for. Here the cap is always exact. */
interface Cap {
  readonly lengthMax: number
  readonly idMin: StreamId
  /** `LIMIT`: one command removes no more entries. */
  readonly removedMax: number
}

/** Reads the options of `XADD` and `XTRIM`. `rest` begins at the first word that is no option. */
function optionsOf(given: CommandArguments, command: 'XADD' | 'XTRIM') {
  let threshold: Omit<Cap, 'removedMax'> | undefined
  let limit: number | undefined
  let at = 0
  let isApproximate = false
  let mayCreate = true
  for (; at < given.length; at++) {
    const word = wordOf(given[at])
    const left = given.length - 1 - at
    if (word === 'NOMKSTREAM' && command === 'XADD') mayCreate = false
    else if (word === 'LIMIT' && left > 0) limit = notNegative(word, given[++at])
    else if ((word === 'MAXLEN' || word === 'MINID') && left > 0) {
      if (threshold !== undefined) throw badOptions('MAXLEN and MINID options at the same time are not compatible')
      if (left > 1 && /^[~=]$/.test(textOf(given[at + 1]))) isApproximate = textOf(given[++at]) === '~'
      threshold = thresholdOf(word, given[++at])
    } else break
  }
  return { threshold, limit, isApproximate, mayCreate, rest: given.slice(at) }
}

function capOf({ threshold, limit, isApproximate }: ReturnType<typeof optionsOf>): Cap | undefined {
  if (limit && threshold === undefined) throw badOptions('LIMIT cannot be used without specifying a trimming strategy')
  if (limit !== undefined && !isApproximate) throw badOptions('LIMIT cannot be used without the special ~ option')
  return threshold && { ...threshold, removedMax: limit || Number.POSITIVE_INFINITY }
}

function thresholdOf(word: 'MAXLEN' | 'MINID', given: Buffer | undefined): Omit<Cap, 'removedMax'> {
  if (word === 'MAXLEN') return { lengthMax: notNegative(word, given), idMin: 0n }
  return { lengthMax: Number.POSITIVE_INFINITY, idMin: parseId(textOf(given)) }
}

function notNegative(option: string, given: Buffer | undefined): number {
  const number = integerOf(given)
  if (number < 0) throw new Refusal(`ERR The ${option} argument must be >= 0.`)
  return number
}

function badOptions(problem: string): Refusal {
  return new Refusal(`${SYNTAX_ERROR}, ${problem}`)
}

/** How many of the oldest entries the cap removes. An entry that is being added counts too. */
function countBeyond(stream: Stream, { lengthMax, idMin, removedMax }: Cap, addedId?: StreamId): number {
  const length = stream.length + (addedId === undefined ? 0 : 1)
  const tooOld = addedId !== undefined && addedId < idMin ? length : stream.placeOf(idMin)
  return Math.min(removedMax, Math.max(tooOld, length - lengthMax))
}

/** `XADD`. */
export const addEntry: Command = (given, held, { meshNow, bytesMax }) => {
  const options = optionsOf(given, 'XADD')
  const [wanted, ...fields] = options.rest
  const idAfter = idMakerOf(wanted === undefined ? '*' : textOf(wanted), meshNow)
  const cap = capOf(options)
  if (fields.length === 0 || fields.length % 2 === 1)
    throw new Refusal("ERR wrong number of arguments for 'xadd' command")
  if (/^0+(-0+)?$/.test(textOf(wanted))) throw new Refusal('ERR The ID specified in XADD must be greater than 0-0')
  const stream = new Stream(held)
  if (held === undefined && !options.mayCreate) return { reply: null }
  const id = idAfter(stream.lastId)
  const entry = entryOf(id, fields)
  const spaceBytes = bytesMax - OVERHEAD_BYTES.trailer
  const { count, bytes } =
    cap === undefined ? { count: 0, bytes: 0 } : evictedBy(entry, stream, cap, spaceBytes * CAPPED_SHARE)
  if (stream.length - count >= ENTRIES_MAX || stream.entriesBytes + sizeOf(entry) - bytes > spaceBytes)
    throw new Refusal(cap === undefined ? STREAM_FULL : VALUE_TOO_LARGE)
  return { reply: textOfId(id), ...stream.changed(count === 0 ? [] : [[0, count]], bytes, entry) }
}

/** The oldest entries that go when one is added: those beyond the cap, and further ones until the rest fits. */
function evictedBy(added: Uint8Array, stream: Stream, cap: Cap, spaceBytes: number) {
  const allBytes = stream.entriesBytes + sizeOf(added)
  let count = Math.max(countBeyond(stream, cap, idOf(added)), stream.length + 1 - ENTRIES_MAX)
  if (count > stream.length) return { count, bytes: allBytes }
  let bytes = stream.bytesBefore(count)
  while (count < stream.length && allBytes - bytes > spaceBytes) bytes += sizeOf(stream.at(count++))
  return { count, bytes }
}

/**
 * Parses `*`, `5-*` or an id, and returns a function from the last id of the stream to the new one.
 *
 * `*` goes by the mesh clock. A backup that takes over may lack the last entries, and its wall clock may be behind. An
 * id by that clock would lie below those that readers have seen, so they would skip the new entries.
 */
function idMakerOf(text: string, meshNow: number): (last: StreamId) => StreamId {
  const isSequenceFree = /^\d+-\*$/.test(text)
  const lowest =
    text === '*' ? idFrom(BigInt(Math.floor(meshNow)), 0n) : parseId(isSequenceFree ? text.slice(0, -2) : text)
  let highest = lowest
  if (text === '*') highest = ID_MAX
  else if (isSequenceFree) highest = lowest | SEQUENCE_MAX
  return last => {
    if (last === ID_MAX)
      throw new Refusal('ERR The stream has exhausted the last possible ID, unable to add more items')
    if (last >= highest)
      throw new Refusal('ERR The ID specified in XADD is equal or smaller than the target stream top item')
    return last < lowest ? lowest : last + 1n
  }
}

/** `XTRIM`. */
export const trim: Command = (given, held) => {
  const options = optionsOf(given, 'XTRIM')
  if (options.rest.length > 0) throw new Refusal(SYNTAX_ERROR)
  const cap = capOf(options)
  if (cap === undefined) throw badOptions('XTRIM must be called with a trimming strategy')
  const stream = new Stream(held)
  const count = countBeyond(stream, cap)
  return { reply: count, ...(count > 0 && stream.changed([[0, count]], stream.bytesBefore(count))) }
}

/** `XDEL`. */
export const removeEntries: Command = (given, held) => {
  const stream = new Stream(held)
  if (held === undefined) return { reply: 0 }
  const places = new Set<number>()
  for (const id of given.map(each => parseId(textOf(each)))) {
    const place = stream.placeOf(id)
    if (place < stream.length && idOf(stream.at(place)) === id) places.add(place)
  }
  // From the end, so that no removal moves the place of the next one.
  const removed = [...places].sort((a, b) => b - a)
  const bytes = removed.reduce((sum, place) => sum + sizeOf(stream.at(place)), 0)
  const removals = removed.map(place => [place, 1])
  return { reply: removed.length, ...(removed.length > 0 && stream.changed(removals, bytes)) }
}

export const countEntries: Command = (_, held) => ({ reply: new Stream(held).length })

/** `XRANGE` and `XREVRANGE`. */
export function range(isReversed: boolean): Command {
  return ([first, last, ...options], held) => {
    const low = parseBound('start', isReversed ? last : first)
    const high = parseBound('end', isReversed ? first : last)
    const count = countIn(options) ?? Number.POSITIVE_INFINITY
    const stream = new Stream(held)
    if (held !== undefined && count <= 0) return { reply: null }
    const start = stream.placeOf(low)
    const end = stream.placeOf(high + 1n)
    const wanted = Math.min(count, end - start)
    const entries = isReversed ? repliesFrom(stream, end - 1, -1, wanted) : repliesFrom(stream, start, 1, wanted)
    if (entries.length < wanted)
      throw new Refusal(
        `ERR the reply has more than ${REPLY_PARTS_MAX} fields and values. Read it in pages with COUNT.`
      )
    return { reply: entries }
  }
}

/**
 * `XREAD` of one stream: an id, and then `COUNT`. A reader continues at the last id that it got, so it may get fewer.
 */
export const readAfter: Command = ([id, ...options], held) => {
  const count = Math.max(0, countIn(options) ?? 0) || Number.POSITIVE_INFINITY
  const stream = new Stream(held)
  const start = stream.placeOf(parseId(textOf(id)) + 1n)
  return { reply: repliesFrom(stream, start, 1, Math.min(count, stream.length - start)) }
}

function countIn(options: CommandArguments): number | undefined {
  let count: number | undefined
  for (let i = 0; i < options.length; i += 2) {
    if (wordOf(options[i]) !== 'COUNT' || options[i + 1] === undefined) throw new Refusal(SYNTAX_ERROR)
    count = integerOf(options[i + 1])
  }
  return count
}

/** The requested number of entries, as ids with their fields. It returns fewer if they would not fit into one reply. */
function repliesFrom(stream: Stream, first: number, step: 1 | -1, count: number): CommandReply[] {
  const replies: CommandReply[] = []
  for (let parts = 0; replies.length < count && parts < REPLY_PARTS_MAX;) {
    const entry = stream.at(first + step * replies.length)
    const fields = fieldsOf(entry)
    parts += fields.length
    replies.push([textOfId(idOf(entry)), fields])
  }
  return replies
}
