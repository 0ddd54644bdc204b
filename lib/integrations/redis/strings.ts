/** Commands that read and write values. */
import type { CommandName } from '../../index.ts'
import { inPieces } from '../server/turns.ts'
import { bytesOf, isStructure, keyOf, valuesOf } from './keys.ts'
import { OK, Pairs, Refusal, type Reply, Score, Status } from './replies.ts'
import { type Answer, integerOf, type Request, type Session, wordOf } from './session.ts'

/** Nearly every command is a `GET`. A value that lies in this process is answered without a promise. */
export function get({ cache }: Session, [, name]: Request): Answer {
  const key = keyOf(name as Buffer)
  const here = cache.peek(key)
  return here === undefined ? cache.get(key).then(replyOf) : bytesOf(here)
}

export async function getMany({ cache }: Session, [, ...names]: Request): Promise<Reply> {
  return (await valuesOf(cache, names)).map(value => (isStructure(value) ? null : replyOf(value)))
}

function replyOf(value: unknown): Reply {
  return value === undefined ? null : bytesOf(value)
}

export async function lengthOf({ cache }: Session, [, name]: Request): Promise<Reply> {
  return bufferOf(await cache.get(keyOf(name as Buffer))).length
}

/** Both ends belong to the range, and a negative one counts from the end. */
export async function getRange({ cache }: Session, [, name, first, last]: Request): Promise<Reply> {
  const from = integerOf(first)
  const to = integerOf(last)
  const value = bufferOf(await cache.get(keyOf(name as Buffer)))
  if (from < 0 && to < from) return ''
  const indexOf = (place: number): number => Math.max(0, place < 0 ? place + value.length : place)
  const start = indexOf(from)
  const end = indexOf(to)
  // A view would keep the whole value in memory while the reply waits.
  return Buffer.from(value.subarray(start, Math.max(start, end + 1)))
}

function bufferOf(value: unknown): Buffer {
  return value === undefined ? Buffer.alloc(0) : Buffer.from(bytesOf(value))
}

/**
 * A `SET` without options, or with only `EX`, does not need the old value, so it takes the fast path of `cache.set`.
 */
export function set(session: Session, request: Request, command: string): Answer {
  const [, name, value, unit, seconds] = request
  const isTimed = request.length === 5 && wordOf(unit) === 'EX' && /^[1-9]\d{0,8}$/.test(`${seconds}`)
  if (request.length > 3 && !isTimed) return change(session, request, command)
  const options = isTimed ? ({ ttl: `${Number(seconds)}s` } as const) : undefined
  return session.cache.set(keyOf(name as Buffer), value, options).then(() => OK)
}

/** Converts a result of `apply` to a reply. A string in it is the id of a stream entry, a score or a status. */
export function replyFrom(reply: unknown): Reply {
  if (typeof reply === 'string' && /^\d+-/.test(reply)) return reply
  if (typeof reply === 'string') return /^-?(\d|inf)/.test(reply) ? new Score(reply) : new Status(reply)
  if (!Array.isArray(reply)) return reply as Reply
  const parts = reply.map(replyFrom)
  // A list in a list is a pair, unless it is the entry of a stream.
  return Array.isArray(reply[0]) && !Array.isArray(reply[0][1]) ? new Pairs(parts as Reply[][]) : parts
}

/** Runs a command at the primary of its key, in one step. */
export function change({ cache }: Session, [, name, ...given]: Request, command: string): Promise<Reply> {
  return cache.apply(keyOf(name as Buffer), command as CommandName, ...given).then(replyFrom)
}

export async function setMany({ cache }: Session, [command, ...pairs]: Request): Promise<Reply> {
  if (pairs.length % 2 === 1) {
    throw new Refusal(`ERR wrong number of arguments for '${wordOf(command).toLowerCase()}' command`)
  }
  // A later value of the same key wins, so each key is written once.
  const entries = new Map<string, readonly [Buffer, Buffer]>()
  for (let i = 0; i < pairs.length; i += 2) {
    const name = pairs[i] as Buffer
    const value = pairs[i + 1] as Buffer
    entries.set(name.toString('latin1'), [name, value])
  }
  await inPieces([...entries.values()], async piece => {
    await cache.setMany(piece.map(([name, value]) => [keyOf(name), value]))
    return []
  })
  return OK
}
