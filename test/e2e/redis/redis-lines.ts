/** Random commands for `serveRedis`. Most of them are right, and their few keys meet often. */
import type { Dice } from '../../property/fuzz/dice.ts'
import type { Reply } from './redis-client.ts'

/** The name of a command and its arguments, each with one character for a byte. */
export type Line = readonly string[]

const KEYS = ['a', 'b', 'c', 'd', 'key:1', 'key:2', '', '\xff\0', 'hash', 'set', 'set:2', 'zset', 'list', 'stream']
const NAMES = ['ada', 'bob', 'eve', '', '1', '\xc3\xa4', '\xff\0', '\0a']
const WHOLE = ['0', '1', '-1', '5', '100', '-20', '4294967296', '9007199254740991', '9223372036854775807']
const NOT_WHOLE = ['', ' 1', '01', '+1', '1.5', 'abc', '-9223372036854775809', '9223372036854775808', '1e2', '-0']
// Redis shows how it rounds the sum of a large number and 0.1.
const DECIMALS = ['0.5', '-1.5', '3', '1e2', '.5', '10.', 'abc', '']
const SCORES = ['0', '1', '2', '-1', '0.5', '1.5', '-inf', 'inf', '1e3', '+3']
const NOT_SCORES = ['x', '', 'nan', '1e400', ' 1', '1x']
const PLACES = ['0', '1', '2', '-1', '-2', '-100', '100', '0', '-1', 'x']
const PATTERNS = ['*', 'key:*', '?', '[a-c]', '[^a]', '*:1', '\\a', 'k[e-', '']
/** Seconds that last for the whole test, so that nobody has to wait. */
const SECONDS = ['1000', '5000', '900000', '0', '-1', 'x', '9223372036854775807', '9223372036854776']

const START = Math.round(Date.now() / 1_000)

const key = (dice: Dice): string => dice.pick(KEYS)
/** A key that mostly has this type. */
const keyWith = (dice: Dice, type: string): string => (dice.chance(0.9) ? type : key(dice))
const setKey = (dice: Dice): string => keyWith(dice, dice.pick(['set', 'set:2']))
/** Scores of other sorted sets are no places. */
const mapKey = (dice: Dice): string => dice.pick(['map', 'map', 'map', 'numbers', 'none'])
/** No other command reads these keys, because Redis caches the count in the bytes of a HyperLogLog. */
const SKETCHES = ['visits:1', 'visits:2', 'visits:3']
const sketchKey = (dice: Dice): string => dice.pick(SKETCHES)
const name = (dice: Dice): string => dice.pick(NAMES)
const score = (dice: Dice): string => dice.pick(dice.chance(0.95) ? SCORES : NOT_SCORES)
const places = (dice: Dice): string[] => [dice.pick(PLACES), dice.pick(PLACES)]
const scores = (dice: Dice): string[] => [dice.pick([...SCORES, '(1', 'x']), dice.pick([...SCORES, '(2', '(inf'])]
const names = (dice: Dice): string[] => [dice.pick(['-', '[b', '(ada']), dice.pick(['+', '[b', '(eve', 'x'])]
const limit = (dice: Dice): string[] =>
  dice.chance(0.2) ? ['LIMIT', dice.pick(['0', '1', '-1']), dice.pick(['1', '2', '-1'])] : []
const whole = (dice: Dice): string => dice.pick(dice.chance(0.85) ? WHOLE : NOT_WHOLE)
const value = (dice: Dice): string =>
  dice.chance(0.6) ? whole(dice) : dice.pick([...DECIMALS, 'x'.repeat(dice.below(300)), 'a b', '\r\n', '\xc3\xa4'])
const many = (dice: Dice, make: (dice: Dice) => readonly string[]): string[] =>
  Array.from({ length: 1 + dice.below(3) }, () => make(dice)).flat()
const time = (dice: Dice): string[] => {
  const seconds = dice.pick(SECONDS)
  return dice.pick([
    ['EX', seconds],
    ['px', `${seconds}000`],
    ['EXAT', String(START + dice.pick([2_000, 9_000]))],
    ['PXAT', `${START + dice.pick([2_000, 9_000])}000`]
  ])
}
const cursor = (dice: Dice): string[] => {
  const type = ['TYPE', dice.pick(['string', 'hash', 'set', 'zset', 'list', 'stream', 'x'])]
  const options = dice.pick([[], ['MATCH', dice.pick(PATTERNS)], ['COUNT', '0'], type, ['QQ', '1']])
  return [dice.pick(['0', '0', '0', 'x']), ...options, 'COUNT', '1000']
}
const bit = (dice: Dice): string => dice.pick(['0', '7', '13', '100', '-1', 'x', '4294967296'])
const LENGTHS = ['0', '100', '1000', '9000', '-1', 'x']
const point = (dice: Dice): string[] =>
  dice.pick([
    ['2.19', '41.43'],
    ['13.4', '52.52'],
    ['-0.1', '51.5'],
    ['181', '0'],
    ['179.9', '-85'],
    ['x', '1']
  ])
const area = (dice: Dice): string[] => [
  ...(dice.chance(0.5) ? ['FROMMEMBER', name(dice)] : ['fromlonlat', ...point(dice)]),
  ...dice.pick([
    ['BYRADIUS', dice.pick(LENGTHS), 'km'],
    ['BYBOX', dice.pick(LENGTHS), dice.pick(LENGTHS), 'km']
  ]),
  ...some(dice, ['ASC', 'ANY'])
]
/** Two keys behind their number, which is sometimes wrong. */
const twoKeys = (dice: Dice, make: (dice: Dice) => string): string[] => [
  dice.chance(0.9) ? '2' : dice.pick(['0', '1', '9', 'x']),
  ...[make(dice), make(dice)]
]
const scoreSets = (dice: Dice): string[] => twoKeys(dice, () => dice.pick(['zset', 'zset', 'names', 'set', key(dice)]))
const joined = (dice: Dice): string[] => [
  ...(dice.chance(0.2) ? ['weights', dice.pick(['2', '0.5', 'inf', 'x']), '1'] : []),
  ...(dice.chance(0.2) ? ['AGGREGATE', dice.pick(['SUM', 'min', 'MAX', 'x'])] : [])
]
const ID_MAX = '18446744073709551615'
const ODD_IDS = ['0', '0-0', '0-*', 'x', '', '1-', '1-2-3', '-', '+', '(', `3-${ID_MAX}`, `${ID_MAX}0`]
/** Never `*`, because the two servers read their clocks at different times. */
const id = (dice: Dice): string => {
  if (dice.chance(0.1)) return dice.chance(0.05) ? `${ID_MAX}-${ID_MAX}` : dice.pick(ODD_IDS)
  return `${dice.below(6)}${dice.pick(['', '-0', '-1', '-2', '-3'])}`
}
const bound = (dice: Dice, end: string): string => dice.pick([end, end, id(dice), `(${id(dice)}`])
const counted = (dice: Dice): string[] => (dice.chance(0.3) ? ['count', dice.pick(['1', '2', '0', '-1', 'x'])] : [])
/** With `~`, Redis keeps as many entries as it likes. So such a cap is one that no stream reaches. */
const cap = (dice: Dice): string[] => [
  ...dice.pick([
    ['MAXLEN', ...some(dice, ['=']), dice.pick(['0', '2', '5', '5', '-1', 'x'])],
    ['minid', ...some(dice, ['=']), id(dice)],
    ['MAXLEN', '~', '100000']
  ]),
  ...(dice.chance(0.1)
    ? dice.pick([
        ['LIMIT', '5'],
        ['LIMIT', '0'],
        ['LIMIT', '-1'],
        ['MINID', '1']
      ])
    : [])
]
/** A timeout of one millisecond, or a wrong one. */
const blocking = (type: string) => (dice: Dice) => [
  ...many(dice, () => [keyWith(dice, type)]),
  dice.chance(0.9) ? '0.001' : dice.pick(['-1', 'x', ''])
]
const some = (dice: Dice, words: readonly string[]): string[] => words.filter(() => dice.chance(0.2))

const ARGUMENTS: Readonly<Record<string, (dice: Dice) => readonly string[]>> = {
  GET: dice => [key(dice)],
  SET: dice => {
    const options = dice.chance(0.5)
      ? [...some(dice, ['NX', 'xx', 'GET', 'KEEPTTL']), ...(dice.chance(0.4) ? time(dice) : [])]
      : []
    return [key(dice), value(dice), ...options]
  },
  SETEX: dice => [key(dice), dice.pick(SECONDS), value(dice)],
  PSETEX: dice => [key(dice), `${dice.pick(SECONDS)}000`, value(dice)],
  SETNX: dice => [key(dice), value(dice)],
  GETSET: dice => [key(dice), value(dice)],
  GETDEL: dice => [key(dice)],
  GETEX: dice => [key(dice), ...dice.pick([[], ['PERSIST'], time(dice), ['XX']])],
  INCR: dice => [key(dice)],
  DECR: dice => [key(dice)],
  INCRBY: dice => [key(dice), whole(dice)],
  DECRBY: dice => [key(dice), whole(dice)],
  INCRBYFLOAT: dice => [key(dice), dice.pick(DECIMALS)],
  APPEND: dice => [key(dice), value(dice)],
  SETRANGE: dice => [key(dice), dice.pick(['0', '1', '5', '40', '-1', 'x']), value(dice)],
  STRLEN: dice => [key(dice)],
  GETRANGE: dice => [
    key(dice),
    dice.pick(['0', '1', '-3', '-100', '7']),
    dice.pick(['-1', '0', '2', '-5', '900', 'x'])
  ],
  LCS: dice => [
    key(dice),
    key(dice),
    ...some(dice, ['LEN', 'idx', 'WITHMATCHLEN']),
    ...some(dice, ['MINMATCHLEN', '2'])
  ],
  SETBIT: dice => [key(dice), bit(dice), dice.pick(['0', '1', '1', '2'])],
  GETBIT: dice => [key(dice), bit(dice)],
  BITCOUNT: dice => [key(dice), ...dice.pick([[], places(dice), [...places(dice), 'BIT'], [...places(dice), 'byte']])],
  BITPOS: dice => [
    ...[key(dice), dice.pick(['0', '1', '1', '2', 'x'])],
    ...dice.pick([[], [dice.pick(PLACES)], places(dice), [...places(dice), 'BIT'], ['0', '1', 'QQ']])
  ],
  BITOP: dice => [dice.pick(['AND', 'or', 'XOR', 'NOT', 'x']), key(dice), ...many(dice, () => [key(dice)])],
  PFADD: dice => [sketchKey(dice), ...many(dice, () => [value(dice)])],
  PFCOUNT: dice => [dice.chance(0.9) ? sketchKey(dice) : key(dice), ...some(dice, SKETCHES)],
  PFMERGE: dice => [sketchKey(dice), ...some(dice, [...SKETCHES, 'none'])],
  MGET: dice => many(dice, () => [key(dice)]),
  MSET: dice => many(dice, () => [key(dice), value(dice)]),
  HSET: dice => [keyWith(dice, 'hash'), ...many(dice, () => [name(dice), value(dice)])],
  HMSET: dice => [keyWith(dice, 'hash'), ...many(dice, () => [name(dice), value(dice)])],
  HSETNX: dice => [keyWith(dice, 'hash'), name(dice), value(dice)],
  HGET: dice => [keyWith(dice, 'hash'), name(dice)],
  HMGET: dice => [keyWith(dice, 'hash'), ...many(dice, () => [name(dice)])],
  HGETALL: dice => [keyWith(dice, 'hash')],
  HKEYS: dice => [keyWith(dice, 'hash')],
  HVALS: dice => [keyWith(dice, 'hash')],
  HLEN: dice => [keyWith(dice, 'hash')],
  HSTRLEN: dice => [keyWith(dice, 'hash'), name(dice)],
  HEXISTS: dice => [keyWith(dice, 'hash'), name(dice)],
  HDEL: dice => [keyWith(dice, 'hash'), ...many(dice, () => [name(dice)])],
  HINCRBY: dice => [keyWith(dice, 'hash'), name(dice), whole(dice)],
  HINCRBYFLOAT: dice => [keyWith(dice, 'hash'), name(dice), dice.pick(DECIMALS)],
  HRANDFIELD: dice => [
    keyWith(dice, 'hash'),
    ...dice.pick([['100'], ['100', 'withvalues'], ['0'], ['x'], ['9', 'QQ']])
  ],
  HSCAN: dice => [keyWith(dice, 'hash'), ...cursor(dice)],

  SADD: dice => [setKey(dice), ...many(dice, () => [name(dice)])],
  SREM: dice => [setKey(dice), ...many(dice, () => [name(dice)])],
  SISMEMBER: dice => [setKey(dice), name(dice)],
  SMISMEMBER: dice => [setKey(dice), ...many(dice, () => [name(dice)])],
  SMEMBERS: dice => [setKey(dice)],
  SCARD: dice => [setKey(dice)],
  SPOP: dice => [setKey(dice), dice.pick(['100', '0', '-1', 'x'])],
  SRANDMEMBER: dice => [setKey(dice), ...dice.pick([['100'], ['0'], ['x'], ['1', '2']])],
  SSCAN: dice => [setKey(dice), ...cursor(dice)],
  SMOVE: dice => [setKey(dice), 'set', name(dice)],
  SINTER: dice => many(dice, () => [setKey(dice)]),
  SUNION: dice => many(dice, () => [setKey(dice)]),
  SDIFF: dice => many(dice, () => [setKey(dice)]),
  SINTERCARD: dice => [...twoKeys(dice, setKey), ...dice.pick([[], [], ['LIMIT', dice.pick(['0', '1', '-1'])]])],
  SINTERSTORE: dice => [key(dice), ...many(dice, () => [setKey(dice)])],
  SUNIONSTORE: dice => [keyWith(dice, 'set'), ...many(dice, () => [setKey(dice)])],
  SDIFFSTORE: dice => [keyWith(dice, 'set:2'), ...many(dice, () => [setKey(dice)])],

  ZADD: dice =>
    dice.chance(0.3)
      ? ['names', ...many(dice, () => ['0', name(dice)])]
      : [
          ...[keyWith(dice, 'zset'), ...some(dice, ['NX', 'xx', 'GT', 'LT', 'CH', 'INCR'])],
          ...many(dice, () => [score(dice), name(dice)])
        ],
  ZINCRBY: dice => [keyWith(dice, 'zset'), score(dice), name(dice)],
  ZREM: dice => [keyWith(dice, 'zset'), ...many(dice, () => [name(dice)])],
  ZCARD: dice => [keyWith(dice, 'zset')],
  ZSCORE: dice => [keyWith(dice, 'zset'), name(dice)],
  ZMSCORE: dice => [keyWith(dice, 'zset'), ...many(dice, () => [name(dice)])],
  ZRANK: dice => [keyWith(dice, 'zset'), name(dice)],
  ZREVRANK: dice => [keyWith(dice, 'zset'), name(dice)],
  ZRANGE: dice => [
    ...dice.pick([
      [keyWith(dice, 'zset'), ...places(dice)],
      [keyWith(dice, 'zset'), ...scores(dice), 'BYSCORE'],
      ['names', ...names(dice), 'BYLEX']
    ]),
    ...[...some(dice, ['REV', 'withscores', 'BYSCORE']), ...limit(dice)]
  ],
  ZREVRANGE: dice => [keyWith(dice, 'zset'), ...places(dice), ...some(dice, ['WITHSCORES'])],
  ZRANGEBYSCORE: dice => [keyWith(dice, 'zset'), ...scores(dice), ...limit(dice), ...some(dice, ['WITHSCORES'])],
  ZREVRANGEBYSCORE: dice => [keyWith(dice, 'zset'), ...scores(dice).reverse(), ...limit(dice)],
  // Redis promises nothing for names with different scores.
  ZRANGEBYLEX: dice => ['names', ...names(dice), ...limit(dice)],
  ZREVRANGEBYLEX: dice => ['names', ...names(dice).reverse(), ...limit(dice)],
  ZCOUNT: dice => [keyWith(dice, 'zset'), ...scores(dice)],
  ZLEXCOUNT: dice => ['names', ...names(dice)],
  ZREMRANGEBYRANK: dice => [keyWith(dice, 'zset'), ...places(dice)],
  ZREMRANGEBYSCORE: dice => [keyWith(dice, 'zset'), ...scores(dice)],
  ZREMRANGEBYLEX: dice => ['names', ...names(dice)],
  ZPOPMIN: dice => [keyWith(dice, 'zset'), ...dice.pick([[], ['2'], ['0'], ['-1']])],
  ZPOPMAX: dice => [keyWith(dice, 'zset'), ...dice.pick([[], ['2'], ['0'], ['x']])],
  ZRANDMEMBER: dice => [keyWith(dice, 'zset'), ...dice.pick([['100'], ['100', 'WITHSCORES'], ['0'], ['9', 'QQ']])],
  ZMPOP: dice => [...scoreSets(dice), dice.pick(['MIN', 'max', 'x']), ...dice.pick([[], [], ['COUNT', whole(dice)]])],
  ZINTER: dice => [...scoreSets(dice), ...joined(dice), ...some(dice, ['WITHSCORES'])],
  ZUNION: dice => [...scoreSets(dice), ...joined(dice), ...some(dice, ['WITHSCORES'])],
  ZDIFF: dice => [...scoreSets(dice), ...some(dice, ['WITHSCORES', 'AGGREGATE'])],
  ZINTERCARD: dice => [...scoreSets(dice), ...dice.pick([[], [], ['LIMIT', dice.pick(['0', '1', 'x'])]])],
  ZINTERSTORE: dice => [key(dice), ...scoreSets(dice), ...joined(dice)],
  ZUNIONSTORE: dice => [keyWith(dice, 'zset'), ...scoreSets(dice), ...joined(dice)],
  ZDIFFSTORE: dice => [keyWith(dice, 'zset'), ...scoreSets(dice), ...some(dice, ['WITHSCORES'])],
  ZRANGESTORE: dice => [key(dice), keyWith(dice, 'zset'), ...places(dice), ...some(dice, ['REV', 'WITHSCORES'])],
  ZSCAN: dice => [keyWith(dice, 'zset'), ...cursor(dice)],

  GEOADD: dice => ['map', ...dice.pick([[], ['NX'], ['xx', 'CH']]), ...many(dice, () => [...point(dice), name(dice)])],
  GEOPOS: dice => [mapKey(dice), ...many(dice, () => [name(dice)])],
  GEODIST: dice => [mapKey(dice), name(dice), name(dice), ...dice.pick([[], ['km'], ['mi'], ['x']])],
  GEOHASH: dice => [mapKey(dice), ...many(dice, () => [name(dice)])],
  GEOSEARCH: dice => [mapKey(dice), ...area(dice), ...some(dice, ['WITHDIST', 'withcoord', 'WITHHASH'])],
  GEOSEARCHSTORE: dice => [key(dice), mapKey(dice), ...area(dice), ...some(dice, ['STOREDIST'])],
  GEORADIUS: dice => ['map', ...point(dice), dice.pick(LENGTHS), 'km', ...some(dice, ['WITHDIST', 'ASC', 'withcoord'])],
  GEORADIUSBYMEMBER: dice => ['map', name(dice), '500', 'mi', ...dice.pick([[], ['STORE', 'zset']])],

  LPUSH: dice => [keyWith(dice, 'list'), ...many(dice, () => [name(dice)])],
  RPUSH: dice =>
    dice.chance(0.3)
      ? ['numbers', dice.chance(0.01) ? 'x' : String(dice.below(9))]
      : [keyWith(dice, 'list'), ...many(dice, () => [name(dice)])],
  LPUSHX: dice => [keyWith(dice, 'list'), ...many(dice, () => [name(dice)])],
  RPUSHX: dice => [keyWith(dice, 'list'), ...many(dice, () => [name(dice)])],
  LPOP: dice => [keyWith(dice, 'list'), ...dice.pick([[], ['2'], ['0'], ['-1']])],
  RPOP: dice => [keyWith(dice, 'list'), ...dice.pick([[], ['2'], ['0'], ['x']])],
  LMPOP: dice => [
    ...twoKeys(dice, () => keyWith(dice, 'list')),
    ...[dice.pick(['LEFT', 'right', 'x']), ...dice.pick([[], [], ['COUNT', whole(dice)]])]
  ],
  LLEN: dice => [keyWith(dice, 'list')],
  LRANGE: dice => [keyWith(dice, 'list'), ...places(dice)],
  LINDEX: dice => [keyWith(dice, 'list'), dice.pick(PLACES)],
  LSET: dice => [keyWith(dice, 'list'), dice.pick(PLACES), name(dice)],
  LREM: dice => [keyWith(dice, 'list'), dice.pick(PLACES), name(dice)],
  LTRIM: dice => [keyWith(dice, 'list'), ...dice.pick([['0', '9'], ['0', '-2'], ['1', '-1'], places(dice)])],
  LMOVE: dice => ['list', dice.pick(['list', 'copy']), 'LEFT', dice.pick(['LEFT', 'right', 'x'])],
  RPOPLPUSH: dice => [keyWith(dice, 'copy'), 'list'],
  LINSERT: dice => [keyWith(dice, 'list'), dice.pick(['BEFORE', 'after', 'QQ']), name(dice), name(dice)],
  LPOS: dice => [
    ...[keyWith(dice, 'list'), name(dice)],
    ...some(dice, ['RANK', 'COUNT', 'maxlen']).flatMap(word => [word, dice.pick(PLACES)])
  ],

  BLPOP: blocking('list'),
  BRPOP: blocking('list'),
  BZPOPMIN: blocking('zset'),
  BZPOPMAX: blocking('zset'),

  XADD: dice => [
    ...[keyWith(dice, 'stream'), ...some(dice, ['NOMKSTREAM']), ...(dice.chance(0.3) ? cap(dice) : [])],
    ...[dice.chance(0.6) ? dice.pick(['3-*', '5-*']) : id(dice), ...many(dice, () => [name(dice), name(dice)])]
  ],
  XLEN: dice => [keyWith(dice, 'stream')],
  XRANGE: dice => [keyWith(dice, 'stream'), bound(dice, '-'), bound(dice, '+'), ...counted(dice)],
  XREVRANGE: dice => [keyWith(dice, 'stream'), bound(dice, '+'), bound(dice, '-'), ...counted(dice)],
  XREAD: dice => {
    const keys = many(dice, () => [keyWith(dice, 'stream')])
    const block = dice.chance(0.2) ? ['BLOCK', dice.pick(['1', '1', '-1', 'x'])] : []
    return [...counted(dice), ...block, 'STREAMS', ...keys, ...keys.map(() => dice.pick(['0', '$', id(dice)]))]
  },
  XTRIM: dice => [keyWith(dice, 'stream'), ...cap(dice)],
  XDEL: dice => [keyWith(dice, 'stream'), ...many(dice, () => [id(dice)])],

  DEL: dice => many(dice, () => [key(dice)]),
  UNLINK: dice => many(dice, () => [key(dice)]),
  EXISTS: dice => many(dice, () => [key(dice)]),
  TOUCH: dice => many(dice, () => [key(dice)]),
  TYPE: dice => [key(dice)],
  TTL: dice => [key(dice)],
  PTTL: dice => [key(dice)],
  EXPIRETIME: dice => [key(dice)],
  PEXPIRETIME: dice => [key(dice)],
  EXPIRE: dice => [key(dice), dice.pick(SECONDS), ...some(dice, ['NX', 'XX', 'QQ'])],
  PEXPIRE: dice => [key(dice), `${dice.pick(SECONDS)}000`, ...some(dice, ['NX', 'XX', 'lt'])],
  // Equal times would be compared, and the clock of a mesh differs by a millisecond.
  PEXPIREAT: dice => [key(dice), `${START + 2_000 + dice.below(2 ** 30)}000`, ...some(dice, ['GT', 'XX', 'NX'])],
  EXPIREAT: dice => [key(dice), dice.pick(['1', time(dice)[1] as string])],
  PERSIST: dice => [key(dice)],
  COPY: dice => [key(dice), key(dice), ...some(dice, ['REPLACE', 'QQ'])],
  RENAME: dice => [key(dice), key(dice)],
  RENAMENX: dice => [key(dice), key(dice)],
  // After a number that was too large, Redis may refuse to sort others with decimals.
  SORT: dice => [
    ...['numbers', ...some(dice, ['DESC'])],
    ...dice.pick([[], ['BY', 'none']]),
    ...dice.pick([[], limit(dice), ['GET', 'key:*', 'get', '#'], ['STORE', 'list']])
  ],
  KEYS: dice => [dice.pick(PATTERNS)],
  SCAN: cursor,
  DBSIZE: () => [],
  SELECT: dice => [dice.pick(['0', '0', '0', '1', '16', '-1', 'x'])],
  MULTI: () => [],
  EXEC: () => [],
  DISCARD: () => [],
  PING: dice => dice.pick([[], ['hello']]),
  PUBSUB: dice =>
    dice.pick([
      ['NUMPAT'],
      ['numsub', 'a', 'b'],
      ['NUMSUB'],
      ['CHANNELS'],
      ['CHANNELS', 'a*'],
      ['SHARDNUMSUB', 'a'],
      ['SHARDCHANNELS']
    ]),
  SPUBLISH: dice => [key(dice), value(dice)],
  PUBLISH: dice => [key(dice), value(dice)],
  ECHO: dice => [value(dice)],
  CLIENT: dice => dice.pick([['GETNAME'], ['SETNAME', 'me'], ['SETNAME', 'a b']]),
  FLUSHDB: dice => dice.pick([[], [], ['ASYNC'], ['x']]),
  NOSUCH: dice => many(dice, () => [whole(dice)])
}
const COMMANDS = Object.keys(ARGUMENTS)
const RARE = new Set(['FLUSHDB', 'DISCARD', 'NOSUCH', 'SELECT'])

export function randomLine(dice: Dice): Line {
  const name = dice.pick(COMMANDS)
  if (RARE.has(name) && dice.chance(0.8)) return randomLine(dice)
  const given = [...(ARGUMENTS[name] as (dice: Dice) => readonly string[])(dice)]
  // Sometimes an argument is missing or too much.
  const luck = /^B.*POP|CLIENT|PUBSUB|RAND|SPOP|GEO|^RPUSH$/.test(name) ? 1 : dice.float()
  if (luck < 0.02) given.pop()
  else if (luck < 0.04) given.push(whole(dice))
  return [dice.chance(0.1) ? name.toLowerCase() : name, ...given]
}

/** Other lists may have any order. */
const IN_ORDER = /^(h?mget|smismember|sort|geo(pos|hash)|[lx].*|b.*pop.*|z(?!rand|scan).*)$/i

/** Two single replies that differ, from a real Redis and from `serveRedis`. */
export type Difference = readonly [real: Reply | undefined, own: Reply | undefined]

/**
 * The first difference of two replies. The two servers run a command at slightly different times.
 */
export function differenceOf([name = '']: Line, real?: Reply, own?: Reply): Difference | undefined {
  if (Array.isArray(real) && Array.isArray(own) && real.length === own.length) {
    const isBatch = /^exec$/i.test(name)
    const [a, b] = isBatch || IN_ORDER.test(name) ? [real, own] : [sorted(real), sorted(own)]
    for (const [i, part] of a.entries()) {
      const found = differenceOf([isBatch ? 'a part of EXEC' : name], part, b[i])
      if (found !== undefined) return found
    }
    return undefined
  }
  const isTime = /TTL$|EXPIRETIME$|EXEC$/i.test(name) && /^:\d{3}/.test(`${real}`) && /^:\d{3}/.test(`${own}`)
  if (real === own || (isTime && Math.abs(numberIn(real) / numberIn(own) - 1) < 0.01)) return undefined
  return [real, own]
}

function sorted(reply: readonly Reply[]): readonly Reply[] {
  const parts = reply.map(part => (Array.isArray(part) ? sorted(part) : part))
  return parts.sort((a, b) => (String(a) < String(b) ? -1 : 1))
}

/** The guide names two differences: counts beyond 2^53, and sums of long decimal numbers. */
export function isKnown([real, own]: Difference): boolean {
  if (own === '-ERR increment or decrement would overflow') return /^:/.test(`${real}`)
  return /[\d.]{17}/.test(`${real}`) && Math.abs(numberIn(real) / numberIn(own) - 1) < 1e-15
}

function numberIn(reply: Reply | undefined): number {
  return Number(String(reply).slice(1))
}
