/** `SORT`: the parts of a list, a set or a sorted set in order, perhaps by the values of other keys. */
import type { RunCommand } from '../../index.ts'
import { checkName } from './glob.ts'
import { bytesOf, isStructure, keyOf, tooLarge, VALUES_BYTES_MAX, valuesOf } from './keys.ts'
import { bytesIn, Refusal, type Reply, Unsupported } from './replies.ts'
import {
  type Database,
  integerOf,
  numberOf,
  type Options,
  optionsIn,
  type Request,
  type Session,
  SYNTAX_ERROR
} from './session.ts'

const OPTIONS = { BY: 1, LIMIT: 2, GET: 1, ASC: 0, DESC: 0, ALPHA: 0, STORE: 1 }
const NOT_A_NUMBER = "ERR One or more scores can't be converted into double"
const NOTHING = Buffer.alloc(0)
/** Maximum number of elements in a reply, including those that `GET` adds. */
const FOUND_MAX = 2 ** 16

export async function sort({ cache }: Session, [, name, ...given]: Request, command: string): Promise<Reply> {
  const options = optionsIn(given, OPTIONS)
  const target = options.get('STORE')?.at(-1)
  if (target !== undefined && command === 'SORT_RO') throw new Refusal(SYNTAX_ERROR)
  const [offset = 0, count = -1] = (options.get('LIMIT') ?? []).slice(-2).map(each => integerOf(each))
  const parts = await cache.transaction(keyOf(name as Buffer), partsIn)
  const ordered = await inOrder(cache, parts, options)
  const from = Math.max(0, offset)
  const chosen = ordered.slice(from, count < 0 ? undefined : from + count)
  const patterns = options.get('GET') ?? [Buffer.from('#')]
  if (patterns.length * chosen.length > FOUND_MAX) throw new Unsupported(`ERR SORT may return ${FOUND_MAX} parts`)
  const columns: (readonly (Buffer | null)[])[] = []
  let bytes = 0
  for (const pattern of patterns) {
    const column = await lookUp(cache, pattern, chosen)
    columns.push(column)
    bytes += bytesIn(column)
    if (bytes > VALUES_BYTES_MAX) throw tooLarge()
  }
  const found = chosen.flatMap((_, i) => columns.map(column => column[i] ?? null))
  if (target === undefined) return found
  const items = found.map(part => part ?? NOTHING)
  await (items.length === 0 ? cache.delete(keyOf(target)) : cache.set(keyOf(target), items))
  return items.length
}

function partsIn(run: RunCommand): readonly Buffer[] {
  const type = run('TYPE')
  if (type === 'set') return [...run('SMEMBERS')]
  // For a string, `LRANGE` throws the error for a wrong type.
  return type === 'zset' ? (run('ZRANGE', 0, -1) as readonly Buffer[]) : run('LRANGE', 0, -1)
}

/** A `BY` pattern without a star skips the sorting, as in Redis. */
async function inOrder(cache: Database, parts: readonly Buffer[], options: Options) {
  const by = options.get('BY')?.at(-1)
  const isReversed = options.has('DESC')
  if (by?.includes('*') === false) return isReversed ? parts.toReversed() : parts
  const weights = by === undefined ? parts : await lookUp(cache, by, parts)
  const isText = options.has('ALPHA')
  const ranked = parts.map((part, i) => {
    const weight = weights[i] ?? NOTHING
    if (isText) return { part, score: 0, text: weight }
    return { part, score: weight.length === 0 ? 0 : numberOf(weight, NOT_A_NUMBER), text: part }
  })
  ranked.sort((a, b) => a.score - b.score || Buffer.compare(a.text, b.text))
  return (isReversed ? ranked.reverse() : ranked).map(({ part }) => part)
}

/**
 * The value that belongs to each part. The part takes the place of the star in `price:*`, or in `product:*->price` for a
 * field of a hash.
 */
async function lookUp(cache: Database, pattern: Buffer, parts: readonly Buffer[]): Promise<readonly (Buffer | null)[]> {
  const text = String(pattern)
  if (text === '#') return parts
  checkName(pattern)
  const [, before, after, field] = /^([^*]*)\*(.*?)(?:->(.+))?$/s.exec(text) ?? []
  if (before === undefined) return []
  const names = parts.map(part => Buffer.concat([Buffer.from(before), part, Buffer.from(`${after}`)]))
  const values = await valuesOf(cache, names)
  return values.map(value => {
    let found = value
    if (field !== undefined) found = value instanceof Map ? value.get(field) : undefined
    return found === undefined || isStructure(found) ? null : Buffer.from(bytesOf(found))
  })
}
