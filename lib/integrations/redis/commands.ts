/**
 * The table of all commands. The checks of arguments, the replies of `COMMAND`, the order of a pipeline and the page of
 * supported commands are made from it.
 */
import { hashOf } from '../server/key-order.ts'
import type { Use } from '../server/pipeline.ts'
import { begin, discard, finish, unwatch, watch } from './batches.ts'
import { popOrWait, readOrWait } from './blocking/reads-and-pops.ts'
import { describeChannels, publish, subscribe, unsubscribe } from './channels/commands.ts'
import { authenticate, client, echo, hello, info, ping, quit, select, time, wait } from './clients.ts'
import {
  combineScores,
  combineSets,
  countCommon,
  countCommonScores,
  intersect,
  storeRange,
  storeScores,
  storeSets,
  subtract,
  unite
} from './combined-sets.ts'
import { findCommonText } from './common-text.ts'
import { combineBits, combineHyperLogLogs, copy } from './copies.ts'
import * as geography from './geography.ts'
import * as keyspace from './keyspace.ts'
import { moveItem, moveMember, rename, renameIfFree } from './moves.ts'
import { Refusal, type Reply, Status } from './replies.ts'
import { evaluate, manageScripts } from './scripts/evaluate.ts'
import { type Answer, type Request, type Session, wordOf } from './session.ts'
import { sort } from './sorting.ts'
import * as strings from './strings.ts'
import { popFirst, popItems, scanParts } from './structures.ts'

/** The name is in capital letters, and also the first word of the request. */
type Run = (session: Session, request: Request, name: string) => Answer
/** The first word that is a key, the last one, and the step between two. -1 is the last word. */
type KeyPlaces = readonly [first: number, last: number, step: number]

export interface Command {
  /** The arguments, as the page shows them. */
  readonly syntax: string
  /** The number of words, including the name of the command. As in Redis, -N means at least N. */
  readonly arity: number
  readonly run: Run
  readonly keys?: KeyPlaces
  readonly isWrite?: boolean
  readonly isAlone?: boolean
}

const ONE_KEY: KeyPlaces = [1, 1, 1]
const ALL_KEYS: KeyPlaces = [1, -1, 1]
const PAIRS: KeyPlaces = [1, -1, 2]
const TWO_KEYS: KeyPlaces = [1, 2, 1]
const BEFORE_TIMEOUT: KeyPlaces = [1, -2, 1]

const SCAN = 'key cursor [MATCH pattern] [COUNT count]'
const WEIGHTS = '[WEIGHTS weight …] [AGGREGATE SUM | MIN | MAX]'
const SORT = '[BY pattern] [LIMIT offset count] [GET pattern …] [ASC | DESC] [ALPHA]'
const CENTRE = 'FROMMEMBER member | FROMLONLAT longitude latitude'
const AREA = 'BYRADIUS length unit | BYBOX width height unit'
const FOUND = '[ASC | DESC] [COUNT count [ANY]]'
const WITH = '[WITHCOORD] [WITHDIST] [WITHHASH]'
const RADIUS = `length unit ${FOUND} ${WITH}`
const CAP = 'MAXLEN | MINID [= | ~] threshold [LIMIT count]'
const TIME = 'EX seconds | PX ms | EXAT time | PXAT ms'

const reads = (syntax: string, arity: number, run: Run, keys = ONE_KEY): Command => ({ syntax, arity, run, keys })
const writes = (syntax: string, arity: number, run: Run, keys = ONE_KEY): Command => ({
  ...reads(syntax, arity, run, keys),
  isWrite: true
})
/** A command that must run alone, because it blocks or computes for long. Several would compute in the same turn. */
const alone = (command: Command): Command => ({ ...command, isAlone: true })
/** A command without fixed key positions. It waits for all earlier commands of its client. */
const plain = (syntax: string, arity: number, run: Run): Command => ({ syntax, arity, run })

export const COMMANDS: ReadonlyMap<string, Command> = new Map(
  Object.entries({
    GET: reads('key', 2, strings.get),
    SET: writes(`key value [NX | XX] [GET] [KEEPTTL | ${TIME}]`, -3, strings.set),
    SETEX: writes('key seconds value', 4, strings.change),
    PSETEX: writes('key ms value', 4, strings.change),
    SETNX: writes('key value', 3, strings.change),
    GETSET: writes('key value', 3, strings.change),
    GETDEL: writes('key', 2, strings.change),
    GETEX: writes(`key [PERSIST | ${TIME}]`, -2, strings.change),
    DELIFEQ: writes('key value', 3, strings.change),
    INCR: writes('key', 2, strings.change),
    DECR: writes('key', 2, strings.change),
    INCRBY: writes('key number', 3, strings.change),
    DECRBY: writes('key number', 3, strings.change),
    INCRBYFLOAT: writes('key number', 3, strings.change),
    APPEND: writes('key value', 3, strings.change),
    SETRANGE: writes('key offset value', 4, strings.change),
    MGET: reads('key …', -2, strings.getMany, ALL_KEYS),
    MSET: writes('key value …', -3, strings.setMany, PAIRS),
    STRLEN: reads('key', 2, strings.lengthOf),
    GETRANGE: reads('key first last', 4, strings.getRange),
    SUBSTR: reads('key first last', 4, strings.getRange),
    LCS: alone(reads('key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]', -3, findCommonText, TWO_KEYS)),
    SETBIT: writes('key place 0 | 1', 4, strings.change),
    GETBIT: reads('key place', 3, strings.change),
    BITCOUNT: reads('key [first last [BYTE | BIT]]', -2, strings.change),
    BITPOS: reads('key 0 | 1 [first [last [BYTE | BIT]]]', -3, strings.change),
    BITOP: alone(writes('AND | OR | XOR | NOT target key …', -4, combineBits, [2, -1, 1])),
    PFADD: writes('key [element …]', -2, strings.change),
    PFCOUNT: reads('key …', -2, combineHyperLogLogs, ALL_KEYS),
    PFMERGE: alone(writes('target [key …]', -2, combineHyperLogLogs, ALL_KEYS)),

    HSET: writes('key field value …', -4, strings.change),
    HMSET: writes('key field value …', -4, strings.change),
    HSETNX: writes('key field value', 4, strings.change),
    HGET: reads('key field', 3, strings.change),
    HMGET: reads('key field …', -3, strings.change),
    HGETALL: reads('key', 2, strings.change),
    HKEYS: reads('key', 2, strings.change),
    HVALS: reads('key', 2, strings.change),
    HLEN: reads('key', 2, strings.change),
    HSTRLEN: reads('key field', 3, strings.change),
    HEXISTS: reads('key field', 3, strings.change),
    HDEL: writes('key field …', -3, strings.change),
    HINCRBY: writes('key field number', 4, strings.change),
    HINCRBYFLOAT: writes('key field number', 4, strings.change),
    HRANDFIELD: reads('key [count [WITHVALUES]]', -2, strings.change),
    HSCAN: reads(SCAN, -3, scanParts('HGETALL')),

    SADD: writes('key member …', -3, strings.change),
    SREM: writes('key member …', -3, strings.change),
    SISMEMBER: reads('key member', 3, strings.change),
    SMISMEMBER: reads('key member …', -3, strings.change),
    SMEMBERS: reads('key', 2, strings.change),
    SCARD: reads('key', 2, strings.change),
    SPOP: writes('key [count]', -2, strings.change),
    SRANDMEMBER: reads('key [count]', -2, strings.change),
    SSCAN: reads(SCAN, -3, scanParts('SMEMBERS')),
    SMOVE: writes('key target member', 4, moveMember, TWO_KEYS),
    SINTER: alone(reads('key …', -2, combineSets(intersect), ALL_KEYS)),
    SUNION: alone(reads('key …', -2, combineSets(unite), ALL_KEYS)),
    SDIFF: alone(reads('key …', -2, combineSets(subtract), ALL_KEYS)),
    SINTERCARD: plain('count key … [LIMIT limit]', -3, countCommon),
    SINTERSTORE: alone(writes('target key …', -3, storeSets(intersect), ALL_KEYS)),
    SUNIONSTORE: alone(writes('target key …', -3, storeSets(unite), ALL_KEYS)),
    SDIFFSTORE: alone(writes('target key …', -3, storeSets(subtract), ALL_KEYS)),

    ZADD: writes('key [NX | XX] [GT | LT] [CH] [INCR] score member …', -4, strings.change),
    ZINCRBY: writes('key number member', 4, strings.change),
    ZREM: writes('key member …', -3, strings.change),
    ZCARD: reads('key', 2, strings.change),
    ZSCORE: reads('key member', 3, strings.change),
    ZMSCORE: reads('key member …', -3, strings.change),
    ZRANK: reads('key member', 3, strings.change),
    ZREVRANK: reads('key member', 3, strings.change),
    ZRANGE: reads('key first last [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]', -4, strings.change),
    ZREVRANGE: reads('key first last [WITHSCORES]', -4, strings.change),
    ZRANGEBYSCORE: reads('key low high [WITHSCORES] [LIMIT offset count]', -4, strings.change),
    ZREVRANGEBYSCORE: reads('key high low [WITHSCORES] [LIMIT offset count]', -4, strings.change),
    ZRANGEBYLEX: reads('key low high [LIMIT offset count]', -4, strings.change),
    ZREVRANGEBYLEX: reads('key high low [LIMIT offset count]', -4, strings.change),
    ZCOUNT: reads('key low high', 4, strings.change),
    ZLEXCOUNT: reads('key low high', 4, strings.change),
    ZREMRANGEBYRANK: writes('key first last', 4, strings.change),
    ZREMRANGEBYSCORE: writes('key low high', 4, strings.change),
    ZREMRANGEBYLEX: writes('key low high', 4, strings.change),
    ZPOPMIN: writes('key [count]', -2, strings.change),
    ZPOPMAX: writes('key [count]', -2, strings.change),
    BZPOPMIN: alone(writes('key … seconds', -3, popOrWait, BEFORE_TIMEOUT)),
    BZPOPMAX: alone(writes('key … seconds', -3, popOrWait, BEFORE_TIMEOUT)),
    ZRANDMEMBER: reads('key [count [WITHSCORES]]', -2, strings.change),
    ZMPOP: plain('count key … MIN | MAX [COUNT count]', -4, popFirst({ MIN: 'ZPOPMIN', MAX: 'ZPOPMAX' })),
    ZINTER: plain(`count key … ${WEIGHTS} [WITHSCORES]`, -3, combineScores(intersect, 'WEIGHTS', 'AGGREGATE')),
    ZUNION: plain(`count key … ${WEIGHTS} [WITHSCORES]`, -3, combineScores(unite, 'WEIGHTS', 'AGGREGATE')),
    ZDIFF: plain('count key … [WITHSCORES]', -3, combineScores(subtract)),
    ZINTERCARD: plain('count key … [LIMIT limit]', -3, countCommonScores),
    ZINTERSTORE: plain(`target count key … ${WEIGHTS}`, -4, storeScores(intersect, 'WEIGHTS', 'AGGREGATE')),
    ZUNIONSTORE: plain(`target count key … ${WEIGHTS}`, -4, storeScores(unite, 'WEIGHTS', 'AGGREGATE')),
    ZDIFFSTORE: plain('target count key …', -4, storeScores(subtract)),
    ZRANGESTORE: alone(
      writes('target key first last [BYSCORE | BYLEX] [REV] [LIMIT offset count]', -5, storeRange, TWO_KEYS)
    ),
    ZSCAN: reads(SCAN, -3, scanParts('ZRANGE', '0', '-1', 'WITHSCORES')),

    GEOADD: writes('key [NX | XX] [CH] longitude latitude member …', -5, geography.addPlaces),
    GEOPOS: reads('key member …', -2, geography.listPoints),
    GEODIST: reads('key member member [M | KM | FT | MI]', -4, geography.measure),
    GEOHASH: reads('key member …', -2, geography.listHashes),
    GEOSEARCH: alone(reads(`key ${CENTRE} ${AREA} ${FOUND} ${WITH}`, -7, geography.search)),
    GEOSEARCHSTORE: alone(
      writes(`target key ${CENTRE} ${AREA} ${FOUND} [STOREDIST]`, -8, geography.storeSearch, TWO_KEYS)
    ),
    GEORADIUS: plain(
      `key longitude latitude ${RADIUS} [STORE target | STOREDIST target]`,
      -6,
      geography.searchAround('FROMLONLAT')
    ),
    GEORADIUSBYMEMBER: plain(
      `key member ${RADIUS} [STORE target | STOREDIST target]`,
      -5,
      geography.searchAround('FROMMEMBER')
    ),
    GEORADIUS_RO: alone(reads(`key longitude latitude ${RADIUS}`, -6, geography.searchAround('FROMLONLAT'))),
    GEORADIUSBYMEMBER_RO: alone(reads(`key member ${RADIUS}`, -5, geography.searchAround('FROMMEMBER'))),

    LPUSH: writes('key value …', -3, strings.change),
    RPUSH: writes('key value …', -3, strings.change),
    LPUSHX: writes('key value …', -3, strings.change),
    RPUSHX: writes('key value …', -3, strings.change),
    LPOP: writes('key [count]', -2, popItems),
    RPOP: writes('key [count]', -2, popItems),
    BLPOP: alone(writes('key … seconds', -3, popOrWait, BEFORE_TIMEOUT)),
    BRPOP: alone(writes('key … seconds', -3, popOrWait, BEFORE_TIMEOUT)),
    LLEN: reads('key', 2, strings.change),
    LRANGE: reads('key first last', 4, strings.change),
    LINDEX: reads('key place', 3, strings.change),
    LSET: writes('key place value', 4, strings.change),
    LREM: writes('key count value', 4, strings.change),
    LTRIM: writes('key first last', 4, strings.change),
    LMPOP: plain('count key … LEFT | RIGHT [COUNT count]', -4, popFirst({ LEFT: 'LPOP', RIGHT: 'RPOP' })),
    LMOVE: writes('key target LEFT | RIGHT LEFT | RIGHT', 5, moveItem, TWO_KEYS),
    RPOPLPUSH: writes('key target', 3, moveItem, TWO_KEYS),
    LINSERT: writes('key BEFORE | AFTER value value', 5, strings.change),
    LPOS: reads('key value [RANK rank] [COUNT count] [MAXLEN length]', -3, strings.change),

    XADD: writes(`key [NOMKSTREAM] [${CAP}] * | id field value …`, -5, strings.change),
    XLEN: reads('key', 2, strings.change),
    XRANGE: reads('key first last [COUNT count]', -4, strings.change),
    XREVRANGE: reads('key last first [COUNT count]', -4, strings.change),
    XREAD: plain('[COUNT count] [BLOCK ms] STREAMS key … id …', -4, readOrWait),
    XTRIM: writes(`key ${CAP}`, -4, strings.change),
    XDEL: writes('key id …', -3, strings.change),

    DEL: writes('key …', -2, keyspace.deleteKeys, ALL_KEYS),
    UNLINK: writes('key …', -2, keyspace.deleteKeys, ALL_KEYS),
    EXISTS: reads('key …', -2, keyspace.countKeys, ALL_KEYS),
    TOUCH: reads('key …', -2, keyspace.countKeys, ALL_KEYS),
    TYPE: reads('key', 2, strings.change),
    TTL: reads('key', 2, strings.change),
    PTTL: reads('key', 2, strings.change),
    EXPIRETIME: reads('key', 2, strings.change),
    PEXPIRETIME: reads('key', 2, strings.change),
    EXPIRE: writes('key seconds [NX | XX | GT | LT]', -3, strings.change),
    PEXPIRE: writes('key ms [NX | XX | GT | LT]', -3, strings.change),
    EXPIREAT: writes('key time [NX | XX | GT | LT]', -3, strings.change),
    PEXPIREAT: writes('key ms [NX | XX | GT | LT]', -3, strings.change),
    PERSIST: writes('key', 2, strings.change),
    COPY: alone(writes('key target [DB number] [REPLACE]', -3, copy, TWO_KEYS)),
    RENAME: alone(writes('key target', 3, rename, TWO_KEYS)),
    RENAMENX: alone(writes('key target', 3, renameIfFree, TWO_KEYS)),
    SORT: plain(`key ${SORT} [STORE target]`, -2, sort),
    SORT_RO: plain(`key ${SORT}`, -2, sort),
    KEYS: plain('pattern', 2, keyspace.listKeys),
    SCAN: plain('cursor [MATCH pattern] [COUNT count] [TYPE type]', -2, keyspace.scan),
    DBSIZE: plain('', 1, keyspace.countAll),
    FLUSHDB: plain('[ASYNC | SYNC]', -1, keyspace.clearDatabase),
    FLUSHALL: plain('[ASYNC | SYNC]', -1, keyspace.clearAll),
    SELECT: plain('number', 2, select),

    MULTI: plain('', 1, begin),
    EXEC: plain('', 1, finish),
    DISCARD: plain('', 1, discard),
    WATCH: plain('key …', -2, watch),
    UNWATCH: plain('', 1, unwatch),

    EVAL: plain('script 0 | 1 [key] [argument …]', -3, evaluate),
    EVALSHA: plain('hash 0 | 1 [key] [argument …]', -3, evaluate),
    SCRIPT: plain('LOAD script | EXISTS hash … | FLUSH', -2, manageScripts),

    PUBLISH: plain('channel text', 3, publish),
    PUBSUB: plain('[SHARD]CHANNELS [pattern] | [SHARD]NUMSUB channel … | NUMPAT', -2, describeChannels),
    SUBSCRIBE: plain('channel …', -2, subscribe),
    PSUBSCRIBE: plain('pattern …', -2, subscribe),
    UNSUBSCRIBE: plain('[channel …]', -1, unsubscribe),
    PUNSUBSCRIBE: plain('[pattern …]', -1, unsubscribe),
    SPUBLISH: plain('channel text', 3, publish),
    SSUBSCRIBE: plain('channel …', -2, subscribe),
    SUNSUBSCRIBE: plain('[channel …]', -1, unsubscribe),

    PING: plain('[text]', -1, ping),
    ECHO: plain('text', 2, echo),
    HELLO: plain('[version [AUTH user password] [SETNAME name]]', -1, hello),
    AUTH: plain('[user] password', -2, authenticate),
    CLIENT: plain('ID | INFO | LIST [ID id …] | GETNAME | SETNAME name', -2, client),
    INFO: plain('[section …]', -1, info),
    COMMAND: plain('[COUNT | LIST | INFO name …]', -1, describe),
    TIME: plain('', 1, time),
    WAIT: plain('backups ms', 3, wait),
    QUIT: plain('', -1, quit)
  } satisfies Record<string, Command>)
)

/** The memory of an argument beside its bytes. */
const ARGUMENT_OVERHEAD_BYTES = 64

/** Undefined if the request must run alone. */
export function useOf(request: Request, group = ''): Use | undefined {
  const { keys: places, isWrite = false, isAlone, run } = COMMANDS.get(commandNameOf(request[0] as Buffer)) ?? {}
  if (places === undefined || isAlone) return undefined
  const [first, last, step] = places
  const keys: number[] = []
  const end = last === -1 ? request.length - 1 : Math.min(last, request.length - 1)
  for (let i = first; i <= end; i += step) keys.push(hashOf(request[i] as Buffer))
  return { keys, isWrite, isAtPrimary: run === strings.change, group, bytes: bytesOfRequest(request) }
}

export function isRead([name]: Request): boolean {
  const command = COMMANDS.get(commandNameOf(name as Buffer))
  return command?.keys !== undefined && !command.isWrite
}

export function bytesOfRequest(request: Request): number {
  let bytes = 0
  for (const argument of request) bytes += argument.length + ARGUMENT_OVERHEAD_BYTES
  return bytes
}

const SHORT_NAMES = new Map([...COMMANDS.keys()].map(name => [codeOf(Buffer.from(name)), name]))

/** The same as `wordOf`, but allocates no string for short names, which the frequent commands have. */
export function commandNameOf(word: Buffer): string {
  const code = codeOf(word)
  return (code === undefined ? undefined : SHORT_NAMES.get(code)) ?? wordOf(word)
}

/** Up to six letters as one number, whatever their case. Undefined for any other word. */
function codeOf(word: Buffer): number | undefined {
  if (word.length > 6) return undefined
  let code = 0
  for (let i = 0; i < word.length; i++) {
    const letter = ((word[i] as number) | 0x20) - 0x60
    if (letter < 1 || letter > 26) return undefined
    code = (code << 5) | letter
  }
  return code
}

function describe(_: Session, [, action, ...names]: Request): Reply {
  switch (wordOf(action)) {
    case '':
      return [...COMMANDS.keys()].map(factsOf)
    case 'COUNT':
      return COMMANDS.size
    case 'LIST':
      return [...COMMANDS.keys()].map(name => name.toLowerCase())
    case 'INFO':
      return (names.length === 0 ? [...COMMANDS.keys()] : names.map(wordOf)).map(factsOf)
    default:
      throw new Refusal(`ERR unknown subcommand '${action}'. Try COMMAND HELP.`)
  }
}

function factsOf(name: string): Reply {
  const command = COMMANDS.get(name)
  if (command === undefined) return null
  const { arity, keys, isWrite } = command
  const flags = keys === undefined ? [] : [new Status(isWrite ? 'write' : 'readonly')]
  return [name.toLowerCase(), arity, flags, ...(keys ?? [0, 0, 0])]
}
