/**
 * The commands of Memcached.
 *
 * Its values have flags, by which clients know a type. A value with flags 0 is bytes, as a Redis client stores it. Any
 * other is an object with its flags.
 */
import { type Entry, isMeshError, type Version } from '../../index.ts'
import { inTurn } from '../in-turn.ts'
import { bytesOf, isStructure, keyOf, tooLarge, VALUES_BYTES_MAX, valuesOf } from '../redis/keys.ts'
import { refusalOf } from '../redis/replies.ts'
import type { Database, StoredKey } from '../redis/session.ts'
import { Turns } from '../redis/turns.ts'
import type { Input } from './input.ts'

interface Item {
  readonly flags: number
  readonly data: Buffer
}
/** The line has one character for each byte, and so has the reply. */
type Command = (cache: Database, line: readonly string[], data: Buffer) => Promise<string>

const VERSION = '1.6.18'
const WRONG_TIME = 'CLIENT_ERROR invalid exptime argument'
const TIME = /^-?\d{1,10}$/
const WRONG_FORMAT = 'CLIENT_ERROR bad command line format'
const NOT_A_NUMBER = 'CLIENT_ERROR cannot increment or decrement non-numeric value'
const TOO_LARGE = 'SERVER_ERROR object too large for cache'
const NOTHING = Buffer.alloc(0)
const KEYS_MAX = 2 ** 16
const KEY_LENGTH_MAX = 250
const VALUE_BYTES_MAX = 14 * 1024 ** 2
/** A longer time is one since 1970. */
const RELATIVE_SECONDS_MAX = 30 * 86_400

/** The least and the greatest number of words behind the name. */
type Row = readonly [least: number, most: number, run: Command]
const COMMANDS: ReadonlyMap<string, Row> = new Map([
  ['get', [1, KEYS_MAX, read]],
  ['gets', [1, KEYS_MAX, read]],
  ['gat', [1, KEYS_MAX + 1, readAndTouch]],
  ['gats', [1, KEYS_MAX + 1, readAndTouch]],
  ['set', [4, 4, write]],
  ['add', [4, 4, write]],
  ['replace', [4, 4, write]],
  ['cas', [5, 5, write]],
  ['incr', [2, 2, count]],
  ['decr', [2, 2, count]],
  ['touch', [2, 2, touch]],
  ['delete', [1, 2, remove]],
  ['flush_all', [0, 1, flush]],
  ['version', [0, 0, async () => `VERSION ${VERSION}`]],
  ['stats', [0, 0, stats]]
])

/** These commands are refused, and a value follows them. Each has the length of its value in this word. */
const LENGTH_PLACES: ReadonlyMap<string, number> = new Map(Object.entries({ append: 4, prepend: 4, ms: 2 }))

/** Runs the command of a line, with the value behind it. Undefined ends the connection. */
export async function answer(cache: Database, text: string, input: Input): Promise<Buffer | undefined> {
  const line = text.split(' ').filter(Boolean)
  // A request of the binary protocol begins with this byte. Its value may have lines that look like commands.
  if (line[0] === 'quit' || text.startsWith('\x80')) return undefined
  // A web page can make a browser talk to this machine. The body of its request may have commands.
  if (!COMMANDS.has(line[0] ?? '') && text.includes('HTTP/')) return undefined
  const [least = 0, , run] = COMMANDS.get(line[0] ?? '') ?? []
  // A key may have this name too.
  const isQuiet = line.at(-1) === 'noreply' && line.length > least + 1 && run !== read && run !== readAndTouch
  if (isQuiet) line.pop()
  const reply = await replyTo(cache, line, input)
  return isQuiet ? NOTHING : Buffer.from(`${reply}\r\n`, 'latin1')
}

async function replyTo(cache: Database, line: readonly string[], input: Input): Promise<string> {
  const place = LENGTH_PLACES.get(line[0] ?? '')
  if (place !== undefined) {
    await skipValue(Number(line[place]), input)
    return `SERVER_ERROR this door does not know ${line[0]}. Use set, or gets and cas.`
  }
  const [least, most, run = undefined] = COMMANDS.get(line[0] ?? '') ?? [0, 0]
  if (run === undefined || line.length <= least || line.length > most + 1) return 'ERROR'
  const data = run === write ? await valueBehind(line, input) : NOTHING
  if (line.some(word => word.length > KEY_LENGTH_MAX)) return WRONG_FORMAT
  const reply = typeof data === 'string' ? data : await run(cache, line, data).catch(refused)
  // As in Memcached, the old value must not outlive a `set` that was meant to replace it.
  return reply === TOO_LARGE && line[0] === 'set' ? cache.delete(keyIn(line[1])).then(() => reply, refused) : reply
}

function refused(error: unknown): string {
  if (isMeshError(error, 'ERR_MESH_VALUE_TOO_LARGE')) return TOO_LARGE
  return `SERVER_ERROR ${refusalOf(error).message}`
}

/** The value of a write, or why there is none. */
async function valueBehind([, , flags, time, length]: readonly string[], input: Input): Promise<Buffer | string> {
  if (!/^\d{1,10} -?\d{1,10} \d{1,10}$/.test(`${flags} ${time} ${length}`)) return WRONG_FORMAT
  const size = Number(length)
  if (size > VALUE_BYTES_MAX) {
    await skipValue(size, input)
    return TOO_LARGE
  }
  const block = await input.block(size + 2)
  return block.toString('latin1', size) === '\r\n' ? block.subarray(0, size) : 'CLIENT_ERROR bad data chunk'
}

/** Otherwise the lines of a refused value would run as commands. */
async function skipValue(size: number, input: Input): Promise<void> {
  for (let left = size + 2; left > 0; left -= VALUE_BYTES_MAX) await input.block(Math.min(left, VALUE_BYTES_MAX))
}

async function read(cache: Database, [name, ...names]: readonly string[]): Promise<string> {
  const entries: readonly Partial<Entry<unknown>>[] =
    name === 'gets'
      ? await entriesOf(cache, names)
      : (await valuesOf(cache, names.map(bytesIn))).map(value => ({ value }))
  const found = entries.map((entry, i) => {
    if (entry.value === undefined || isStructure(entry.value)) return ''
    const { flags, data } = itemOf(entry.value)
    const token = entry.version === undefined ? '' : ` ${tokenOf(entry.version)}`
    return `VALUE ${names[i]} ${flags} ${data.length}${token}\r\n${data.toString('latin1')}\r\n`
  })
  return `${found.join('')}END`
}

/** One after the other, because their values may be too large together. */
async function entriesOf(cache: Database, names: readonly string[]): Promise<Partial<Entry<unknown>>[]> {
  const entries: Partial<Entry<unknown>>[] = []
  const turns = new Turns()
  let bytes = 0
  for (const name of names) {
    const entry: Partial<Entry<unknown>> = (await cache.getEntry(keyIn(name))) ?? {}
    entries.push(entry)
    if (entry.value !== undefined && !isStructure(entry.value)) bytes += itemOf(entry.value).data.length
    if (bytes > VALUES_BYTES_MAX) throw tooLarge()
    if (turns.isOver) await turns.next()
  }
  return entries
}

async function write(cache: Database, line: readonly string[], data: Buffer): Promise<string> {
  const [name, word, flags, time, , token] = line
  const [key, value] = [keyIn(word), withFlags({ flags: Number(flags), data })]
  const options = { expiresAt: endOf(time) }
  if (name === 'set') return cache.set(key, value, options).then(() => 'STORED')
  if (name === 'add') return (await cache.compareAndSet(key, null, value, options)) === false ? 'NOT_STORED' : 'STORED'
  if (name === 'replace') {
    const written = await cache.update(key, now => (now === undefined ? undefined : value), options)
    return written === undefined ? 'NOT_STORED' : 'STORED'
  }
  const entry = await cache.getEntry(key)
  if (entry === undefined) return 'NOT_FOUND'
  const isSame = tokenOf(entry.version) === token
  return isSame && (await cache.compareAndSet(key, entry.version, value, options)) !== false ? 'STORED' : 'EXISTS'
}

/** `incr` and `decr`. Sums have 64 bits, and there is nothing below 0. */
async function count(cache: Database, [name, word, given]: readonly string[]): Promise<string> {
  const by = numberIn(given)
  if (by === undefined) return 'CLIENT_ERROR invalid numeric delta argument'
  let reply = ''
  const change = (now: unknown): unknown => {
    const { flags, data } = itemOf(now ?? '')
    const before = numberIn(String(data))
    reply = now === undefined ? 'NOT_FOUND' : NOT_A_NUMBER
    if (now === undefined || before === undefined) return undefined
    const sum = name === 'incr' ? BigInt.asUintN(64, before + by) : before - by
    reply = String(sum < 0n ? 0n : sum)
    return withFlags({ flags, data: Buffer.from(reply) })
  }
  await inTurn(`${cache.name} ${word}`, () => cache.update(keyIn(word), change))
  return reply
}

/** A whole number of 64 bits. */
function numberIn(text = ''): bigint | undefined {
  const number = /^\d{1,20}$/.test(text) ? BigInt(text) : -1n
  return BigInt.asUintN(64, number) === number ? number : undefined
}

/** Older clients send a delay of 0. */
async function remove(cache: Database, [, word, delay = '0']: readonly string[]): Promise<string> {
  if (delay !== '0') return `${WRONG_FORMAT}.  Usage: delete <key> [noreply]`
  return (await cache.delete(keyIn(word))) ? 'DELETED' : 'NOT_FOUND'
}

async function flush(cache: Database, [, delay = '0']: readonly string[]): Promise<string> {
  if (delay !== '0') return 'CLIENT_ERROR flush_all takes no delay here'
  await cache.clear()
  return 'OK'
}

async function touch(cache: Database, [, word, time = '']: readonly string[]): Promise<string> {
  if (!TIME.test(time)) return WRONG_TIME
  const [key, ms] = [keyIn(word), endOf(time) - Date.now()]
  const existed = ms > 0 ? cache.touch(key, ms === Number.POSITIVE_INFINITY ? 'forever' : `${ms}ms`) : cache.delete(key)
  return (await existed) ? 'TOUCHED' : 'NOT_FOUND'
}

/** `gat` and `gats`. A new time may change the token, so the read comes last, unless that time is over. */
async function readAndTouch(cache: Database, [name, time = '', ...names]: readonly string[]): Promise<string> {
  if (!TIME.test(time)) return WRONG_TIME
  const get = () => read(cache, [name === 'gats' ? 'gets' : 'get', ...names])
  const last = endOf(time) > Date.now() ? undefined : await get()
  const turns = new Turns()
  for (const word of names) {
    await touch(cache, ['touch', word, time])
    if (turns.isOver) await turns.next()
  }
  return last ?? get()
}

/** The numbers of this process. A health check should not wait for other members. */
async function stats(cache: Database): Promise<string> {
  const { reads, writes, evictions, bytes } = cache.stats()
  const hits = reads.local + reads.primary + reads.backup
  const facts = {
    pid: process.pid,
    uptime: Math.floor(process.uptime()),
    time: Math.floor(Date.now() / 1_000),
    version: VERSION,
    cmd_get: hits + reads.miss,
    cmd_set: writes,
    get_hits: hits,
    get_misses: reads.miss,
    evictions,
    bytes
  }
  return [...Object.entries(facts).map(([name, value]) => `STAT ${name} ${value}`), 'END'].join('\r\n')
}

function keyIn(word = ''): StoredKey {
  return keyOf(bytesIn(word))
}

function bytesIn(word: string): Buffer {
  return Buffer.from(word, 'latin1')
}

function withFlags({ flags, data }: Item): unknown {
  return flags === 0 ? data : { flags, data }
}

function itemOf(value: unknown): Item {
  const { flags, data } = (value ?? {}) as Partial<Item>
  if (typeof flags === 'number' && data instanceof Buffer) return { flags, data }
  return { flags: 0, data: Buffer.from(bytesOf(value)) }
}

/** When a value ends. 0 means never, and a negative time is over. */
function endOf(time = '0'): number {
  const seconds = Number(time)
  if (seconds === 0) return Number.POSITIVE_INFINITY
  return seconds > RELATIVE_SECONDS_MAX ? seconds * 1_000 : Date.now() + seconds * 1_000
}

/** Clients expect a number, and a version is one in base 36. */
function tokenOf(version: Version): string {
  return String(Number.parseInt(version, 36))
}
