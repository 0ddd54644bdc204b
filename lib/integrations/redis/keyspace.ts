/** Commands about keys, whatever their values are. */

import { runAll } from '../server/pipeline.ts'
import { chosenFrom, inPieces, Turns } from '../server/turns.ts'
import { matcherOf } from './glob.ts'
import { keyOf, nameOf } from './keys.ts'
import { bytesIn, OK, Refusal, type Reply, refusalOf, Unsupported } from './replies.ts'
import { integerOf, optionsIn, type Request, type Session, SYNTAX_ERROR, wordOf } from './session.ts'

/** Maximum number of keys in a reply to `KEYS`. */
const NAMES_MAX = 2 ** 16
const TYPE = Buffer.from('TYPE')

export async function deleteKeys({ cache }: Session, [, ...names]: Request): Promise<Reply> {
  return countOf(await inPieces(names, piece => cache.deleteMany(piece.map(keyOf))))
}

export async function countKeys({ cache }: Session, [, ...names]: Request): Promise<Reply> {
  return countOf(await inPieces(names, piece => cache.hasMany(piece.map(keyOf))))
}

function countOf(results: readonly boolean[]): number {
  return results.filter(Boolean).length
}

export async function listKeys({ cache }: Session, [, pattern]: Request): Promise<Reply> {
  const isWanted = matcherOf(pattern as Buffer)
  const names: Buffer[] = []
  const turns = new Turns()
  for await (const key of cache.keys()) {
    const name = nameOf(key)
    if (name !== undefined && isWanted(name)) names.push(name)
    if (names.length > NAMES_MAX) throw new Unsupported(`ERR more than ${NAMES_MAX} keys match. Use SCAN.`)
    if (turns.shouldYield) await turns.next()
  }
  return names
}

/** `COUNT` is only a hint, and the cache chooses the size of a page itself. */
export async function scan(session: Session, [, cursor, ...options]: Request): Promise<Reply> {
  const from = cursorOf(cursor as Buffer)
  const { isWanted, type } = scanOptionsOf(options, { MATCH: 1, COUNT: 1, TYPE: 1 })
  const page = await session.cache.scan(from)
  const names = await chosenFrom(
    page.keys.map(nameOf).filter(name => name !== undefined),
    isWanted
  )
  if (type === undefined) return [String(page.cursor), names]
  const types = await typesOf(session, names)
  return [String(page.cursor), names.filter((_, i) => types[i] === `${type}`.toLowerCase())]
}

/** Each value may have to be decoded, so they go through a pipeline like the commands of a client. */
async function typesOf({ cache, useOf }: Session, names: readonly Buffer[]): Promise<readonly Reply[]> {
  const types: Reply[] = []
  await runAll<Buffer, Reply>(
    { run: name => cache.apply(keyOf(name), 'TYPE'), useOf: name => useOf([TYPE, name]), refusalOf, bytesIn },
    names,
    type => types.push(type)
  )
  for (const type of types) if (type instanceof Refusal) throw type
  return types
}

export function cursorOf(cursor: Buffer): number {
  const text = cursor.toString('latin1')
  if (/^\d{1,20}$/.test(text)) return Number(text)
  throw new Refusal('ERR invalid cursor')
}

export function scanOptionsOf(given: Request, sizes: Readonly<Record<string, number>> = { MATCH: 1, COUNT: 1 }) {
  const options = optionsIn(given, sizes)
  if (options.get('COUNT')?.some(count => integerOf(count) < 1)) throw new Refusal(SYNTAX_ERROR)
  const pattern = options.get('MATCH')?.at(-1)
  return { isWanted: pattern === undefined ? () => true : matcherOf(pattern), type: options.get('TYPE')?.at(-1) }
}

export async function countAll({ cache }: Session): Promise<Reply> {
  return cache.size()
}

export async function clearDatabase({ cache }: Session, request: Request): Promise<Reply> {
  checkFlush(request)
  await cache.clear()
  return OK
}

export async function clearAll({ databases }: Session, request: Request): Promise<Reply> {
  checkFlush(request)
  await Promise.all(Array.from({ length: databases.count }, (_, number) => databases.at(number).clear()))
  return OK
}

function checkFlush([, mode, ...more]: Request): void {
  if (more.length > 0 || (mode !== undefined && !/^A?SYNC$/.test(wordOf(mode)))) throw new Refusal(SYNTAX_ERROR)
}
