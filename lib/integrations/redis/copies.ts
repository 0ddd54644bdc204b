/**
 * Commands that compute one key from the values of others. They read first and then write, so they are not atomic:
 * another client may change a value in between.
 */
import type { CommandName } from '../../index.ts'
import { databaseOf } from './clients.ts'
import { bytesOf, keyOf, valuesOf } from './keys.ts'
import { Refusal, type Reply } from './replies.ts'
import { type Database, optionsIn, type Request, type Session, SYNTAX_ERROR, wordOf } from './session.ts'
import { replyFrom } from './strings.ts'

type Entry = NonNullable<Awaited<ReturnType<Database['getEntry']>>>

/** Returns false if the key must be free, and is not. */
async function write(cache: Database, name: Buffer, { value, expiresAt }: Entry, mustBeFree: boolean) {
  const key = keyOf(name)
  if (mustBeFree) return (await cache.compareAndSet(key, null, value, { expiresAt })) !== false
  await cache.set(key, value, { expiresAt })
  return true
}

export async function copy(session: Session, request: Request): Promise<Reply> {
  const [source, target] = request.slice(1) as [Buffer, Buffer]
  const options = optionsIn(request.slice(3), { REPLACE: 0, DB: 1 })
  const number = options.get('DB')?.at(-1)
  const cache = number === undefined ? session.cache : databaseOf(session, number)
  if (cache === session.cache && source.equals(target))
    throw new Refusal('ERR source and destination objects are the same')
  const entry = await session.cache.getEntry(keyOf(source))
  return Number(entry !== undefined && (await write(cache, target, entry, !options.has('REPLACE'))))
}

const OPERATIONS: ReadonlyMap<string, (a: number, b: number) => number> = new Map([
  ['AND', (a, b) => a & b],
  ['OR', (a, b) => a | b],
  ['XOR', (a, b) => a ^ b],
  ['NOT', a => ~a]
])

/** Four bytes at a time, because a value may have millions. */
function wordsOf(value: Buffer, length = value.length): Uint32Array {
  const words = new Uint32Array(Math.ceil(length / 4))
  value.copy(Buffer.from(words.buffer))
  return words
}

/** `BITOP`. A shorter value counts as if zeros followed. */
export async function combineBits({ cache }: Session, [, word, target, ...names]: Request): Promise<Reply> {
  const combine = OPERATIONS.get(wordOf(word))
  if (combine === undefined) throw new Refusal(SYNTAX_ERROR)
  const isNot = wordOf(word) === 'NOT'
  if (isNot && names.length > 1) throw new Refusal('ERR BITOP NOT must be called with a single source key.')
  const values = (await valuesOf(cache, names)).map(value => Buffer.from(bytesOf(value ?? '')))
  const lengths = values.map(value => value.length)
  const length = lengths.reduce((most, each) => Math.max(most, each), 0)
  const result = wordsOf(values[0] as Buffer, length)
  for (const other of isNot ? values : values.slice(1)) {
    const words = wordsOf(other)
    for (let i = 0; i < words.length; i++) result[i] = combine(result[i] as number, words[i] as number)
  }
  const bytes = Buffer.from(result.buffer, 0, length)
  if (wordOf(word) === 'AND') bytes.fill(0, Math.min(length, ...lengths))
  const key = keyOf(target as Buffer)
  await (length === 0 ? cache.delete(key) : cache.set(key, bytes))
  return length
}

/** `PFCOUNT` and `PFMERGE`. The primary of the first key gets the values of the others, so no `PFADD` to it is lost. */
export async function combineHyperLogLogs(
  { cache }: Session,
  [, first, ...names]: Request,
  command: string
): Promise<Reply> {
  const values = names.length === 0 ? [] : await valuesOf(cache, names)
  const others = values.filter(value => value !== undefined).map(bytesOf)
  return replyFrom(await cache.apply(keyOf(first as Buffer), command as CommandName, ...others))
}
