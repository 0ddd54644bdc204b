/**
 * Commands that may wait for a value: `BLPOP`, `BRPOP`, `BZPOPMIN`, `BZPOPMAX` and `XREAD`. The primary of a key knows
 * nothing of waiting clients. The server repeats a command that does not block, whenever `waiters.ts` wakes the client.
 *
 *   try the keys ─▶ found something? ─ yes ─▶ reply, or put the item back if the client has gone meanwhile
 *        ▲                │ no
 *        └─── woken ── wait ── timeout, client gone, or server closing ─▶ null
 */
import type { CommandName, RunCommand, StreamEntry } from '../../../index.ts'
import { keyOf, VALUES_BYTES_MAX } from '../keys.ts'
import { bytesIn, NO_LIST, type Protocol, Refusal, type Reply } from '../replies.ts'
import { type Database, integerOf, numberOf, type Request, type Session, SYNTAX_ERROR, wordOf } from '../session.ts'
import { replyFrom } from '../strings.ts'
import type { Source, Waiter } from './waiters.ts'

/** Maximum number of keys in one command, which are read one after the other. */
const KEYS_MAX = 1_024

type Call = readonly [command: CommandName, ...given: (Buffer | string)[]]

interface Pop {
  readonly command: CommandName
  /** The command that puts a popped item back. */
  undo(popped: readonly Buffer[]): Call
}

/** With `NX`, a score that was written after the pop is kept. */
const addAgain: Pop['undo'] = ([member, score]) => ['ZADD', 'NX', score as Buffer, member as Buffer]

const POPS: ReadonlyMap<string, Pop> = new Map<string, Pop>([
  ['BLPOP', { command: 'LPOP', undo: popped => ['LPUSH', ...popped] }],
  ['BRPOP', { command: 'RPOP', undo: popped => ['RPUSH', ...popped] }],
  ['BZPOPMIN', { command: 'ZPOPMIN', undo: addAgain }],
  ['BZPOPMAX', { command: 'ZPOPMAX', undo: addAgain }]
])

/** `BLPOP` and its relatives take one item from the first key that has any. */
export function popOrWait(session: Session, request: Request, command: string): Promise<Reply> {
  const { cache, databases } = session
  const { names, timeoutMs } = popArgumentsOf(request)
  const pop = POPS.get(command) as Pop
  const sources = names.map((name): Source => ({ cache, name, question: pop.command, isShared: false }))
  return databases.waiters.run(session, session.mayBlock ? timeoutMs : undefined, request, async waiter => {
    for await (const { name } of eachTry(waiter, sources)) {
      const popped = partsOfPopped(await cache.apply(keyOf(name), pop.command))
      if (popped.length === 0) continue
      if (!waiter.hasGone) return [name, ...popped.map(replyFrom)]
      await cache.apply(keyOf(name), ...pop.undo(popped))
      databases.waiters.hint(name)
    }
    return NO_LIST
  })
}

/** No further key is tried for a client that has gone. */
async function* eachTry(waiter: Waiter, sources: readonly Source[]): AsyncIterable<Source> {
  for await (const due of waiter.rounds(sources)) for (const source of due) if (!waiter.hasGone) yield source
}

/** An item of a list, a member with its score, or nothing. */
function partsOfPopped(reply: unknown): readonly Buffer[] {
  return reply === null ? [] : ([reply].flat() as Buffer[])
}

function popArgumentsOf([, ...given]: Request) {
  const seconds = numberOf(given.at(-1), 'ERR timeout is not a float or out of range')
  return { names: checkedKeys(given.slice(0, -1)), timeoutMs: timeoutOf(Math.ceil(seconds * 1_000)) }
}

/** 0 means no timeout. */
function timeoutOf(ms: number): number {
  if (ms < 0) throw new Refusal('ERR timeout is negative')
  if (ms + Date.now() >= 2 ** 63) throw new Refusal('ERR timeout is out of range')
  return ms || Number.POSITIVE_INFINITY
}

function checkedKeys(names: Request): Request {
  if (names.length <= KEYS_MAX) return names
  throw new Refusal(`ERR this command may have ${KEYS_MAX} keys, and has ${names.length}. Use several connections.`)
}

/** A stream, and the id of the last entry that the client knows. */
interface Cursor extends Source {
  readonly cache: Database
  readonly id: Buffer | string
}

type Found = readonly [name: Buffer, entries: Reply]

/** `XREAD`. */
export function readOrWait(session: Session, request: Request): Promise<Reply> {
  const { cache, databases } = session
  const { names, ids, count, timeoutMs } = readArgumentsOf(request)
  return databases.waiters.run(session, session.mayBlock ? timeoutMs : undefined, request, async waiter => {
    const cursors: Cursor[] = []
    for (const [i, name] of names.entries()) {
      const id = isNewest(ids[i]) ? await newestIdOf(cache, name) : (ids[i] as Buffer)
      cursors.push({ cache, name, id, question: `XREAD ${id}`, isShared: true })
    }
    for await (const due of waiter.rounds(cursors)) {
      const found = await readAll(due, count)
      if (found.length > 0) return replyOfRead(found, session.protocol)
    }
    return NO_LIST
  })
}

function isNewest(id: Buffer | undefined): boolean {
  return wordOf(id) === '$'
}

async function newestIdOf(cache: Database, name: Buffer): Promise<string> {
  return (await cache.apply(keyOf(name), 'XREVRANGE', '+', '-', 'COUNT', 1))?.[0]?.[0] ?? '0'
}

/** Streams that do not fit into the reply are left for the next `XREAD`. */
async function readAll(cursors: readonly Cursor[], count: number): Promise<Found[]> {
  const found: Found[] = []
  let bytes = 0
  for (const { cache, name, id } of cursors) {
    const entries: readonly StreamEntry[] = await cache.apply(keyOf(name), 'XREAD', id, 'COUNT', count)
    bytes += bytesIn([name, entries])
    if (bytes > VALUES_BYTES_MAX && found.length > 0) break
    if (entries.length > 0) found.push([name, entries])
  }
  return found
}

function replyOfRead(found: readonly Found[], protocol: Protocol): Reply {
  return protocol === 2 ? found : new Map(found)
}

/** `timeoutMs` is undefined without `BLOCK`. */
function readArgumentsOf([, ...given]: Request) {
  let at = 0
  let count = 0
  let timeoutMs: number | undefined
  for (; wordOf(given[at]) !== 'STREAMS'; at += 2) {
    const word = wordOf(given[at])
    const number = given[at + 1]
    if (number === undefined || (word !== 'COUNT' && word !== 'BLOCK')) throw new Refusal(SYNTAX_ERROR)
    if (word === 'BLOCK') timeoutMs = timeoutOf(integerOf(number, 'ERR timeout is not an integer or out of range'))
    else count = Math.max(0, Math.min(integerOf(number), Number.MAX_SAFE_INTEGER))
  }
  const rest = given.slice(at + 1)
  if (rest.length === 0) throw new Refusal(SYNTAX_ERROR)
  if (rest.length % 2 === 1)
    throw new Refusal("ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.")
  return { names: checkedKeys(rest.slice(0, rest.length / 2)), ids: rest.slice(rest.length / 2), count, timeoutMs }
}

/** The keys of a command of this file. Undefined for any other command. */
export function keysOfBlocking(request: Request): Request | undefined {
  const command = wordOf(request[0])
  if (command === 'XREAD') return readArgumentsOf(request).names
  return POPS.has(command) && request.length > 2 ? popArgumentsOf(request).names : undefined
}

/**
 * Runs a blocking command in a transaction on its key. It does not block there, and returns null if it finds nothing.
 */
export function tryInTransaction(run: RunCommand, name: Buffer, request: Request, protocol: Protocol): Reply {
  const pop = POPS.get(wordOf(request[0]))
  if (pop !== undefined) {
    const popped = partsOfPopped(run(pop.command))
    return popped.length === 0 ? NO_LIST : [name, ...popped.map(replyFrom)]
  }
  const { ids, count } = readArgumentsOf(request)
  const found = ids
    .filter(id => !isNewest(id))
    .map(id => [name, run('XREAD', id, 'COUNT', count)] as const)
    .filter(([, entries]) => entries.length > 0)
  return found.length === 0 ? NO_LIST : replyOfRead(found, protocol)
}
