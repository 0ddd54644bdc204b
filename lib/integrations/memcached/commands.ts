/**
 * The commands of Memcached.
 *
 * A Memcached value has flags, which clients use to record its type. A value with flags 0 is stored as plain bytes,
 * like that of a Redis client. Any other is stored as an object with its flags.
 */
import { type Entry, isMeshError, type Version } from '../../index.ts'
import { bytesOf, isStructure, keyOf, valuesOf } from '../redis/keys.ts'
import { refusalOf } from '../redis/replies.ts'
import type { Database, StoredKey } from '../redis/session.ts'
import { hashOf } from '../server/key-order.ts'
import type { Use } from '../server/pipeline.ts'
import { inPieces } from '../server/turns.ts'

interface Item {
  readonly flags: number
  readonly data: Buffer
}
/** The words of a request. Like the reply, they are Latin-1 strings, with one character for each byte. */
export type Line = readonly string[]

interface Command {
  /** `store` and `change` have one key, and a value follows the line of `store`. `plain` has no key. */
  readonly kind: 'read' | 'readAndTouch' | 'store' | 'change' | 'plain'
  /** The minimum and maximum number of words after the name. */
  readonly least: number
  readonly most: number
  run(cache: Database, line: Line, data: Buffer): Promise<string>
}

const VERSION = '1.6.18'
const WRONG_TIME = 'CLIENT_ERROR invalid exptime argument'
const TIME = /^-?\d{1,10}$/
export const WRONG_FORMAT = 'CLIENT_ERROR bad command line format'
const NOT_A_NUMBER = 'CLIENT_ERROR cannot increment or decrement non-numeric value'
export const TOO_LARGE = 'SERVER_ERROR object too large for cache'
const KEYS_MAX = 2 ** 16
/** Memcached treats a larger expiry as a Unix timestamp. */
const RELATIVE_SECONDS_MAX = 30 * 86_400

export const COMMANDS: ReadonlyMap<string, Command> = new Map(
  Object.entries({
    get: { kind: 'read', least: 1, most: KEYS_MAX, run: read },
    gets: { kind: 'read', least: 1, most: KEYS_MAX, run: readWithTokens },
    gat: { kind: 'readAndTouch', least: 1, most: KEYS_MAX + 1, run: readAndTouch },
    gats: { kind: 'readAndTouch', least: 1, most: KEYS_MAX + 1, run: readAndTouch },
    set: { kind: 'store', least: 4, most: 4, run: write },
    add: { kind: 'store', least: 4, most: 4, run: write },
    replace: { kind: 'store', least: 4, most: 4, run: write },
    cas: { kind: 'store', least: 5, most: 5, run: write },
    incr: { kind: 'change', least: 2, most: 2, run: count },
    decr: { kind: 'change', least: 2, most: 2, run: count },
    touch: { kind: 'change', least: 2, most: 2, run: touch },
    delete: { kind: 'change', least: 1, most: 2, run: remove },
    flush_all: { kind: 'plain', least: 0, most: 1, run: flush },
    version: { kind: 'plain', least: 0, most: 0, run: async () => `VERSION ${VERSION}` },
    stats: { kind: 'plain', least: 0, most: 0, run: stats }
  } satisfies Record<string, Command>)
)

/**
 * Only consecutive commands with the same name run concurrently, and those may be applied in any order. Others must
 * wait: many clients send `noreply` by default, and their `delete lock` must follow the `set` before it.
 */
export function useOf([name = '', ...words]: Line, data?: Buffer): Use | undefined {
  const { kind } = COMMANDS.get(name) as Command
  // `gat` runs alone. Its reply may be large, and as a write it cannot be rerun if the reply does not fit in memory.
  if (kind === 'plain' || kind === 'readAndTouch') return undefined
  const keys = (kind === 'read' ? words : words.slice(0, 1)).map(word => hashOf(bytesIn(word)))
  return { keys, isWrite: kind !== 'read', group: name, bytes: data?.length ?? 0 }
}

export function refused(error: unknown): string {
  if (isMeshError(error, 'ERR_MESH_VALUE_TOO_LARGE')) return TOO_LARGE
  return `SERVER_ERROR ${refusalOf(error).message}`
}

/** As in Memcached, the old value must not outlive a `set` that was too large to replace it. */
export function withoutOldValue(cache: Database, [, word]: Line): Promise<string> {
  return cache.delete(keyIn(word)).then(() => TOO_LARGE, refused)
}

async function read(cache: Database, [, ...names]: Line): Promise<string> {
  const values = await valuesOf(cache, names.map(bytesIn))
  return `${names.map((name, i) => textOf(name, { value: values[i] })).join('')}END`
}

/**
 * Only `getEntry` returns a version, but only `getMany` limits the total size. Several keys are therefore read twice.
 */
async function readWithTokens(cache: Database, [, ...names]: Line): Promise<string> {
  if (names.length > 1) await valuesOf(cache, names.map(bytesIn))
  const textFor = async (name: string) => textOf(name, await cache.getEntry(keyIn(name)))
  return `${(await inPieces(names, piece => Promise.all(piece.map(textFor)))).join('')}END`
}

/** The part of a reply for one key. */
function textOf(name: string, { value, version }: Partial<Entry<unknown>> = {}): string {
  if (value === undefined || isStructure(value)) return ''
  const { flags, data } = itemOf(value)
  const token = version === undefined ? '' : ` ${tokenOf(version)}`
  return `VALUE ${name} ${flags} ${data.length}${token}\r\n${data.toString('latin1')}\r\n`
}

async function write(cache: Database, line: Line, data: Buffer): Promise<string> {
  const [name, word, flags, time, , token] = line
  const key = keyIn(word)
  const value = withFlags({ flags: Number(flags), data })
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

/** `incr` and `decr`. As in Memcached, `incr` wraps at 64 bits, and `decr` stops at 0. */
async function count(cache: Database, [name, word, given]: Line): Promise<string> {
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
  await cache.update(keyIn(word), change)
  return reply
}

/** A whole number of 64 bits. */
function numberIn(text = ''): bigint | undefined {
  const number = /^\d{1,20}$/.test(text) ? BigInt(text) : -1n
  return BigInt.asUintN(64, number) === number ? number : undefined
}

/** Older clients send a delay of 0. */
async function remove(cache: Database, [, word, delay = '0']: Line): Promise<string> {
  if (delay !== '0') return `${WRONG_FORMAT}.  Usage: delete <key> [noreply]`
  return (await cache.delete(keyIn(word))) ? 'DELETED' : 'NOT_FOUND'
}

async function flush(cache: Database, [, delay = '0']: Line): Promise<string> {
  if (delay !== '0') return 'CLIENT_ERROR flush_all takes no delay here'
  await cache.clear()
  return 'OK'
}

async function touch(cache: Database, [, word, time = '']: Line): Promise<string> {
  if (!TIME.test(time)) return WRONG_TIME
  const key = keyIn(word)
  const ms = endOf(time) - Date.now()
  const existed = ms > 0 ? cache.touch(key, ms === Number.POSITIVE_INFINITY ? 'forever' : `${ms}ms`) : cache.delete(key)
  return (await existed) ? 'TOUCHED' : 'NOT_FOUND'
}

/** `gat` and `gats`. A touch may change the CAS token, so the read comes last, unless the new expiry is in the past. */
async function readAndTouch(cache: Database, [name, time = '', ...names]: Line): Promise<string> {
  if (!TIME.test(time)) return WRONG_TIME
  const get = () => (name === 'gats' ? readWithTokens : read)(cache, ['get', ...names])
  const last = endOf(time) > Date.now() ? undefined : await get()
  await inPieces([...new Set(names)], piece => Promise.all(piece.map(word => touch(cache, ['touch', word, time]))))
  return last ?? get()
}

/** The metrics of this process. A health check should not wait for other members. */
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

/** Converts an exptime to a timestamp in milliseconds. 0 means never, and a negative time has already expired. */
function endOf(time = '0'): number {
  const seconds = Number(time)
  if (seconds === 0) return Number.POSITIVE_INFINITY
  return seconds > RELATIVE_SECONDS_MAX ? seconds * 1_000 : Date.now() + seconds * 1_000
}

/** Clients expect a decimal CAS token, and a version is a number in base 36. */
function tokenOf(version: Version): string {
  return String(Number.parseInt(version, 36))
}
