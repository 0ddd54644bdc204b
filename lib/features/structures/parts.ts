/**
 * Hashes, sets, sorted sets, lists and streams as values of Node:
 *
 *   hash         a Map from field to value     new Map([['price', Buffer.from('4.50')]])
 *   set          a Set of members              new Set(['ada', 'bob'])
 *   sorted set   a Map from member to score    new Map([['ada', 42]])
 *   list         an array of Buffers           [Buffer.from('first')]
 *   stream       the same, with a trailer      see `streams.ts`
 *
 * Any other array is a value like an object, because Node stores lists of products as well. Fields and members are
 * strings, so that Node finds them. A command returns edits, and never changes the value itself.
 */
import { type Edit, edit } from '../../base/codec/edits.ts'
import type { Random } from '../../base/ports/runtime.ts'
import {
  bytesOf,
  type Command,
  type CommandReply,
  type Held,
  integerOf,
  type Outcome,
  Refusal,
  replyLimit,
  SYNTAX_ERROR,
  WRONG_TYPE,
  wordOf
} from './outcome.ts'

/** The last item of a stream. */
export interface StreamTrailer {
  /** The entry with this id may be gone. */
  readonly lastStreamId: string
  readonly entriesBytes: number
}

interface Structures {
  readonly hash: ReadonlyMap<string, unknown>
  readonly set: ReadonlySet<string>
  readonly zset: ReadonlyMap<string, number>
  readonly list: readonly Uint8Array[]
  readonly stream: readonly [...Uint8Array[], StreamTrailer]
}
/** The types of values, in the words of Redis. */
export type Kind = keyof Structures | 'string'

/** The parts of these types have names. */
type Named = 'hash' | 'set' | 'zset'

const EMPTY: { readonly [K in keyof Structures]: () => Structures[K] } = {
  hash: () => new Map(),
  set: () => new Set(),
  zset: () => new Map(),
  list: () => [],
  stream: () => [{ lastStreamId: '0-0', entriesBytes: 0 }]
}
/**
 * Maximum number of parts in a value. It is decoded and sent as a whole, which blocks other keys, at this limit for
 * less than a tenth of a second. A field and its value are two parts, and so are a member and its score.
 */
export const PARTS_MAX = 2 ** 16

/** The first part decides, or the trailer of a stream. No other structure exists without parts in Redis. */
export function kindOf(value: unknown): Kind {
  if (value instanceof Set) return 'set'
  if (value instanceof Map) return typeof value.values().next().value === 'number' ? 'zset' : 'hash'
  if (!Array.isArray(value)) return 'string'
  if (typeof value.at(-1)?.lastStreamId === 'string') return 'stream'
  return value[0] instanceof Uint8Array ? 'list' : 'string'
}

/** The parts of a value, which must be of this type. A missing value has none. */
export function partsOf<K extends keyof Structures>(kind: K, held: Held | undefined): Structures[K] {
  if (held === undefined) return EMPTY[kind]()
  if (kindOf(held.value) === kind) return held.value as Structures[K]
  throw new Refusal(WRONG_TYPE)
}

/** The outcome of edits, which begin with an empty structure if there is no value. */
export function edited(
  kind: keyof Structures,
  held: Held | undefined,
  edits: readonly Edit[]
): Pick<Outcome, 'change'> {
  if (edits.length === 0) return {}
  if (held !== undefined) return { change: { edits, lifetime: 'kept' } }
  const value = EMPTY[kind]()
  changeParts(value, edits)
  return { change: { value, lifetime: 'kept' } }
}

/** Changes the value itself. It throws if there would be too many parts, and then nobody may use the value any more. */
export function changeParts(value: unknown, edits: readonly Edit[]): void {
  const before = countOfParts(value)
  edit(value, edits)
  const after = countOfParts(value)
  if (after > PARTS_MAX && after > before)
    throw new Refusal(`ERR a value may have ${PARTS_MAX} parts, and this one would have more. Use several keys.`)
}

export function countOfParts(value: unknown): number {
  if (value instanceof Map) return 2 * value.size
  return value instanceof Set ? value.size : (value as unknown[]).length
}

/** `HDEL`, `SREM` and `ZREM`. They delete those of the names that exist. */
export function removeParts(kind: Named): Command {
  return (given, held) => {
    const parts = partsOf(kind, held)
    const edits = [...new Set(given.map(nameOf))].filter(name => parts.has(name)).map(name => [name])
    return { reply: edits.length, ...edited(kind, held, edits) }
  }
}

/** `HLEN`, `SCARD` and `ZCARD`. */
export function countNames(kind: Named): Command {
  return (_, held) => ({ reply: partsOf(kind, held).size })
}

/** `HEXISTS` and `SISMEMBER`. */
export function hasName(kind: Named): Command {
  return ([name], held) => ({ reply: Number(partsOf(kind, held).has(nameOf(name))) })
}

/**
 * Copies an argument into its own memory. A view would keep its whole message alive, and `Buffer.from` 8 KB of Node's
 * pool.
 */
export function copied(given: Buffer | undefined): Buffer {
  const part = Buffer.allocUnsafeSlow((given as Buffer).length)
  part.set(given as Buffer)
  return part
}

/** False if `changeParts` will not throw. No edit adds more parts than it has itself. */
export function mayGetTooLarge(value: unknown, edits: readonly Edit[]): boolean {
  return edits.reduce((parts, { length }) => parts + length, countOfParts(value)) > PARTS_MAX
}

/** A copy that may be changed. */
export function copyOf(value: unknown): unknown {
  if (value instanceof Map) return new Map(value)
  return value instanceof Set ? new Set(value) : [...(value as unknown[])]
}

export function isEmpty(value: unknown): boolean {
  return countOfParts(value) === 0
}

/** A name that is not valid UTF-8 begins with a zero character. Its bytes follow in Latin-1. */
export function nameOf(given: Buffer | undefined): string {
  const text = String(given)
  return /^\0|\ufffd/.test(text) ? `\0${given?.toString('latin1')}` : text
}

export function bytesOfName(name: string): Buffer {
  // Node may have stored other names.
  if (typeof name !== 'string') return bytesOf(name)
  return name.startsWith('\0') ? Buffer.from(name.slice(1), 'latin1') : Buffer.from(name)
}

/** The shortest string for this number. */
export function textOfScore(score: number): string {
  return String(score).replace('Infinity', 'inf')
}

/**
 * `HRANDFIELD` and its relatives. Without a count they return one name, or null. `option` is the keyword that requests
 * the values too.
 */
export function randomParts(kind: Named, option?: string): Command {
  return ([count, word, ...more], held, { random }) => {
    const wanted = count === undefined ? 1 : integerOf(count)
    if (more.length > 0 || (word !== undefined && wordOf(word) !== option)) throw new Refusal(SYNTAX_ERROR)
    const parts = partsOf(kind, held)
    const chosen = chosenFrom(parts.keys(), wanted, random)
    const counted = replyLimit()
    const replies = chosen.map((name): CommandReply => {
      if (word === undefined) return counted(bytesOfName(name))
      const value = (parts as Structures['hash']).get(name)
      return [bytesOfName(name), typeof value === 'number' ? textOfScore(value) : bytesOf(value)].map(counted)
    })
    return { reply: count === undefined ? (replies[0] ?? null) : replies }
  }
}

/** Chooses at random. A negative count may choose a part several times. */
export function chosenFrom<T>(parts: Iterable<T>, count: number, random: Pick<Random, 'integer'>): T[] {
  if (count < -PARTS_MAX) throw new Refusal('ERR value is out of range')
  const left = [...parts]
  if (count < 0 && left.length > 0) return Array.from({ length: -count }, () => left[random.integer(left.length)] as T)
  const chosen: T[] = []
  while (chosen.length < count && left.length > 0) {
    const [part] = left.splice(random.integer(left.length), 1, left.at(-1) as T)
    left.pop()
    chosen.push(part as T)
  }
  return chosen
}
