/**
 * The table of Redis commands, which the primary applies atomically to one value. Each is a pure function from the old
 * value and the arguments to a change and a reply.
 *
 * Every member knows all commands by name, so a primary needs no code of the application. A new command goes here, and
 * its reply into `CommandReplies` in `api/commands.ts`.
 */
import type { CommandName } from '../../api/commands.ts'
import * as bits from './bits.ts'
import * as hashes from './hashes.ts'
import * as hyperloglog from './hyperloglog.ts'
import { endTime, expire, persist, timeLeft } from './lifetimes.ts'
import * as lists from './lists.ts'
import { bufferOf, type Command, type Held, integerOf, type Outcome, Refusal, type Terms } from './outcome.ts'
import { countNames, hasName, kindOf, randomParts, removeParts } from './parts.ts'
import * as sets from './sets.ts'
import * as sortedSets from './sorted-sets.ts'
import * as streams from './streams/streams.ts'
import * as strings from './strings.ts'

/**
 * - `enlarges`: the command can turn a small value into a large value or a large reply (`command-queue.ts`).
 * - `readsOrWrites`: it may return a large value and change nothing, but write in a second run.
 * - `readsTime`, `readsType`: it suits a cache with `writer` or `tags`. The time needs no decoding, so any `codec`
 *   suits.
 */
type Trait = 'enlarges' | 'readsOrWrites' | 'readsTime' | 'readsType'
/** A row begins with the least and the greatest number of arguments. */
type Row = readonly [least: number, most: number, command: Command, trait?: Trait]
const MANY = Number.POSITIVE_INFINITY

const COMMANDS: Readonly<Record<CommandName, Row>> = {
  GET: [0, 0, strings.get],
  EXISTS: [0, 0, (_, held) => ({ reply: held === undefined ? 0 : 1 })],
  // A running load, another version or another region may have a value that is missing here (deletes.md T1).
  DEL: [0, 0, (_, held) => ({ reply: held === undefined ? 0 : 1, change: 'delete' })],
  TTL: [0, 0, timeLeft(1_000), 'readsTime'],
  PTTL: [0, 0, timeLeft(1), 'readsTime'],
  EXPIRETIME: [0, 0, endTime(1_000), 'readsTime'],
  PEXPIRETIME: [0, 0, endTime(1), 'readsTime'],
  INCR: [0, 0, strings.add(() => 1)],
  DECR: [0, 0, strings.add(() => -1)],
  INCRBY: [1, 1, strings.add(([by]) => integerOf(by))],
  DECRBY: [1, 1, strings.add(([by]) => -integerOf(by))],
  INCRBYFLOAT: [1, 1, strings.addDecimal],
  APPEND: [1, 1, strings.append],
  SETRANGE: [2, 2, strings.setRange, 'enlarges'],
  SETBIT: [2, 2, bits.setBit, 'enlarges'],
  GETBIT: [1, 1, bits.getBit],
  BITCOUNT: [0, MANY, bits.countBits],
  BITPOS: [1, MANY, bits.findBit],
  PFADD: [0, MANY, hyperloglog.addElements],
  PFCOUNT: [0, MANY, hyperloglog.count],
  PFMERGE: [0, MANY, hyperloglog.merge],
  SET: [1, 9, strings.set, 'readsOrWrites'],
  SETNX: [1, 1, strings.setNew],
  SETEX: [2, 2, strings.setWithTime('setex', 'EX')],
  PSETEX: [2, 2, strings.setWithTime('psetex', 'PX')],
  GETSET: [1, 1, strings.getAndSet],
  GETDEL: [0, 0, strings.getAndDelete],
  GETEX: [0, 9, strings.getAndExpire, 'readsOrWrites'],
  DELIFEQ: [1, 1, strings.deleteIfEqual],
  EXPIRE: [1, 9, expire('expire', 'EX')],
  PEXPIRE: [1, 9, expire('pexpire', 'PX')],
  EXPIREAT: [1, 9, expire('expireat', 'EXAT')],
  PEXPIREAT: [1, 9, expire('pexpireat', 'PXAT')],
  PERSIST: [0, 0, persist],
  TYPE: [0, 0, (_, held) => ({ reply: held === undefined ? 'none' : kindOf(held.value) }), 'readsType'],

  HSET: [2, MANY, hashes.setFields('hset', added => added)],
  HMSET: [2, MANY, hashes.setFields('hmset', () => 'OK')],
  HSETNX: [2, 2, hashes.setNewField],
  HGET: [1, 1, hashes.getField],
  HMGET: [1, MANY, hashes.getFields],
  HGETALL: [0, 0, hashes.getAll],
  HKEYS: [0, 0, hashes.listFields],
  HVALS: [0, 0, hashes.listValues],
  HLEN: [0, 0, countNames('hash')],
  HSTRLEN: [1, 1, hashes.lengthOfField],
  HEXISTS: [1, 1, hasName('hash')],
  HDEL: [1, MANY, removeParts('hash')],
  HINCRBY: [2, 2, hashes.addToField],
  HINCRBYFLOAT: [2, 2, hashes.addDecimalToField],
  HRANDFIELD: [0, MANY, randomParts('hash', 'WITHVALUES'), 'enlarges'],

  SADD: [1, MANY, sets.addMembers],
  SREM: [1, MANY, removeParts('set')],
  SISMEMBER: [1, 1, hasName('set')],
  SMISMEMBER: [1, MANY, sets.hasMembers],
  SMEMBERS: [0, 0, sets.listMembers],
  SCARD: [0, 0, countNames('set')],
  SPOP: [0, 1, sets.popMembers],
  SRANDMEMBER: [0, MANY, randomParts('set'), 'enlarges'],

  ZADD: [2, MANY, sortedSets.addScores],
  ZINCRBY: [2, 2, sortedSets.addToScore],
  ZREM: [1, MANY, removeParts('zset')],
  ZCARD: [0, 0, countNames('zset')],
  ZSCORE: [1, 1, sortedSets.getScore],
  ZMSCORE: [1, MANY, sortedSets.getScores],
  ZRANK: [1, 1, sortedSets.rank(false)],
  ZREVRANK: [1, 1, sortedSets.rank(true)],
  ZRANGE: [2, MANY, sortedSets.range()],
  ZREVRANGE: [2, MANY, sortedSets.range('REV')],
  ZRANGEBYSCORE: [2, MANY, sortedSets.range('BYSCORE')],
  ZREVRANGEBYSCORE: [2, MANY, sortedSets.range('BYSCORE', 'REV')],
  ZRANGEBYLEX: [2, MANY, sortedSets.range('BYLEX')],
  ZREVRANGEBYLEX: [2, MANY, sortedSets.range('BYLEX', 'REV')],
  ZCOUNT: [2, 2, sortedSets.countRange('score')],
  ZLEXCOUNT: [2, 2, sortedSets.countRange('name')],
  ZREMRANGEBYRANK: [2, 2, sortedSets.removeRange('place')],
  ZREMRANGEBYSCORE: [2, 2, sortedSets.removeRange('score')],
  ZREMRANGEBYLEX: [2, 2, sortedSets.removeRange('name')],
  ZPOPMIN: [0, MANY, sortedSets.popMembers(false)],
  ZPOPMAX: [0, MANY, sortedSets.popMembers(true)],
  ZRANDMEMBER: [0, MANY, randomParts('zset', 'WITHSCORES'), 'enlarges'],

  LPUSH: [1, MANY, lists.push('left')],
  RPUSH: [1, MANY, lists.push('right')],
  LPUSHX: [1, MANY, lists.push('left', true)],
  RPUSHX: [1, MANY, lists.push('right', true)],
  LPOP: [0, 1, lists.pop('left')],
  RPOP: [0, 1, lists.pop('right')],
  LLEN: [0, 0, lists.countItems],
  LRANGE: [2, 2, lists.listItems],
  LINDEX: [1, 1, lists.getItem],
  LSET: [2, 2, lists.setItem],
  LREM: [2, 2, lists.removeItems],
  LTRIM: [2, 2, lists.trim],
  LINSERT: [3, 3, lists.insert],
  LPOS: [1, MANY, lists.findItem],

  XADD: [3, MANY, streams.addEntry],
  XLEN: [0, 0, streams.countEntries],
  XRANGE: [2, MANY, streams.range(false)],
  XREVRANGE: [2, MANY, streams.range(true)],
  XREAD: [1, 3, streams.readAfter],
  XTRIM: [2, MANY, streams.trim],
  XDEL: [1, MANY, streams.removeEntries]
}
export const COMMAND_NAMES: ReadonlySet<string> = new Set(Object.keys(COMMANDS))

export function traitOf(name: string): Trait | undefined {
  return COMMANDS[name as CommandName]?.[3]
}

/** Runs a command on a decoded value. */
export function outcomeOf(name: string, given: readonly Uint8Array[], held: Held | undefined, terms: Terms): Outcome {
  if (!COMMAND_NAMES.has(name)) throw new Refusal(`ERR unknown command '${name}'`)
  const [least, most, command] = COMMANDS[name as CommandName]
  if (given.length < least || given.length > most)
    throw new Refusal(`ERR wrong number of arguments for '${name.toLowerCase()}' command`)
  const outcome = command(given.map(bufferOf), held, terms)
  // A stale value may come from a soft delete. So it is missing for a command that changes only the lifetime.
  const isStale = held !== undefined && held.expiresAt <= Math.round(terms.now)
  return isStale && changesOnlyLifetime(outcome) ? outcomeOf(name, given, undefined, terms) : outcome
}

function changesOnlyLifetime({ change }: Outcome): boolean {
  return typeof change === 'object' && change.value === undefined && change.edits === undefined
}
