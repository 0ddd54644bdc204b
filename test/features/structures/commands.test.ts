import { describe, expect, it } from 'vitest'
import { defaultCodec } from '../../../lib/base/codec/values.ts'
import { run } from '../../../lib/features/structures/run.ts'

const NOW = 1_000_000
/** A random choice always picks the last part. */
const TERMS = { now: NOW, meshNow: NOW, bytesMax: 100, random: { integer: (below: number) => below - 1 } }

interface Before {
  readonly value: unknown
  readonly expiresAt?: number
}

/** The reply, and the value and its lifetime if they have changed. */
function after(line: string, before?: Before) {
  const [name, ...given] = line.split(' ')
  const held = before && {
    bytes: defaultCodec.encode(before.value, { cache: '', key: '' }),
    codec: defaultCodec,
    expiresAt: before.expiresAt ?? Number.POSITIVE_INFINITY
  }
  const { reply, refusal, change } = run(name as string, given.map(Buffer.from as never), held, TERMS)
  if (refusal !== '') return refusal
  const shown = (bytes: Uint8Array): unknown => withTexts(defaultCodec.decode(bytes))
  return [
    shown(reply),
    ...(typeof change === 'object' ? [shown(change.bytes), change.lifetime] : change ? [change] : [])
  ]
}

/** Shows bytes as text, at any depth. */
function withTexts(value: unknown): unknown {
  if (value instanceof Uint8Array) return String(value)
  if (Array.isArray(value)) return value.map(withTexts)
  if (value instanceof Set) return new Set([...value].map(withTexts))
  return value instanceof Map ? new Map([...value].map(([name, part]) => [withTexts(name), withTexts(part)])) : value
}

describe('a command', () => {
  it.each([
    ['INCR', undefined, [1, 1, 'kept']],
    ['DECRBY 3', '10', [7, 7, 'kept']],
    ['INCRBY 9007199254740991', 1, 'ERR increment or decrement would overflow'],
    ['INCR', '1.5', 'ERR value is not an integer or out of range'],
    ['INCR', ' 1', 'ERR value is not an integer or out of range'],
    ['INCRBYFLOAT 0.2', 0.1, ['0.3', 0.3, 'kept']],
    ['INCRBYFLOAT -1e2', '0.5', ['-99.5', -99.5, 'kept']],
    ['INCRBYFLOAT 0.000000000000000016', undefined, ['0.00000000000000002', '0.00000000000000002', 'kept']],
    ['INCRBYFLOAT +inf', undefined, 'ERR increment would produce NaN or Infinity'],
    ['INCRBYFLOAT nan', undefined, 'ERR value is not a valid float'],
    ['APPEND cd', 'ab', [4, 'abcd', 'kept']],
    ['SETRANGE 3 x', 'a', [4, 'a\0\0x', 'kept']],
    ['SETRANGE 100 x', 'a', 'ERR string exceeds maximum allowed size (proto-max-bulk-len)'],
    ['SETBIT 9 1', 'a', [0, 'a@', 'kept']],
    ['SETBIT 1 1', 'a', [1]],
    ['SETBIT 4294967296 1', 'a', 'ERR bit offset is not an integer or out of range'],
    ['GETBIT 7', 'a', [1]],
    ['BITCOUNT', 'ab', [6]],
    ['BITCOUNT 1 9 BIT', 'ab', [4]],
    ['BITCOUNT -1 -1', 'ab', [3]],
    ['SET b', 'a', ['OK', 'b', 'new']],
    ['SET b NX', 'a', [null]],
    ['SET b XX', undefined, [null]],
    ['SET b NX GET', 'a', ['a']],
    ['SET b EX 10', undefined, ['OK', 'b', NOW + 10_000]],
    ['SET b PXAT 5', undefined, ['OK', 'delete']],
    ['SET b KEEPTTL EX 10', undefined, 'ERR syntax error'],
    ['SET b NX XX', undefined, 'ERR syntax error'],
    ['SET b EX 0', undefined, "ERR invalid expire time in 'set' command"],
    ['SET b EX 9223372036854775807', undefined, "ERR invalid expire time in 'set' command"],
    ['GETDEL', 'a', ['a', 'delete']],
    ['GETEX PERSIST', 'a', ['a']],
    ['GETEX EX 1', 'a', ['a', 'a', NOW + 1_000]],
    ['DELIFEQ b', 'a', [0]],
    ['DELIFEQ a', 'a', [1, 'delete']],
    ['EXPIRE -1', 'a', [1, 'delete']],
    ['EXPIRE 5 GT', 'a', [0]],
    ['EXPIRE 5 NX XX', 'a', 'ERR NX and XX, GT or LT options at the same time are not compatible'],
    ['EXPIRE 5 QQ', 'a', 'ERR Unsupported option QQ'],
    ['TYPE', [1], ['string']],
    [
      'HSET a 1 b 2 a 3',
      undefined,
      [
        2,
        new Map([
          ['a', '3'],
          ['b', '2']
        ]),
        'kept'
      ]
    ],
    ['HSET a', undefined, "ERR wrong number of arguments for 'hset' command"],
    ['HSET a 1', 'text', 'WRONGTYPE Operation against a key holding the wrong kind of value'],
    ['HSET a 1', new Map([['a', 5]]), 'WRONGTYPE Operation against a key holding the wrong kind of value'],
    ['HMGET a b', new Map([['a', 'x']]), [['x', null]]],
    ['HDEL a b', new Map([['a', 'x']]), [1, 'delete']],
    ['HINCRBY a 2', new Map([['a', '5']]), [7, new Map([['a', '7']]), 'kept']],
    ['HINCRBY a 2', new Map([['a', 'x']]), 'ERR hash value is not an integer'],
    [
      'HRANDFIELD',
      new Map([
        ['a', 'x'],
        ['b', 'y']
      ]),
      ['b']
    ],
    [
      'HRANDFIELD 9 WITHVALUES',
      new Map([
        ['a', 'x'],
        ['b', 'y']
      ]),
      [
        [
          ['b', 'y'],
          ['a', 'x']
        ]
      ]
    ],
    [
      'HRANDFIELD -3',
      new Map([
        ['a', 'x'],
        ['b', 'y']
      ]),
      [['b', 'b', 'b']]
    ],
    ['HRANDFIELD -2000000', new Map([['a', 'x']]), 'ERR value is out of range'],
    ['SADD a b a', new Set(['b']), [1, new Set(['b', 'a']), 'kept']],
    ['SADD b', new Set(['b']), [0]],
    ['SPOP', new Set(['a', 'b']), ['b', new Set(['a']), 'kept']],
    ['SPOP 5', new Set(['a']), [new Set(['a']), 'delete']],
    ['SPOP -1', new Set(['a']), 'ERR value is out of range, must be positive'],
    [
      'ZADD 2 a 1 b 1 a',
      undefined,
      [
        2,
        new Map([
          ['a', 1],
          ['b', 1]
        ]),
        'kept'
      ]
    ],
    [
      'ZADD GT CH 1 a 3 b',
      new Map([
        ['a', 2],
        ['b', 2]
      ]),
      [
        1,
        new Map([
          ['a', 2],
          ['b', 3]
        ]),
        'kept'
      ]
    ],
    ['ZADD INCR inf a', new Map([['a', Number.NEGATIVE_INFINITY]]), 'ERR resulting score is not a number (NaN)'],
    ['ZADD NX XX 1 a', undefined, 'ERR XX and NX options at the same time are not compatible'],
    [
      'ZRANGE (1 inf BYSCORE LIMIT 0 1',
      new Map([
        ['a', 1],
        ['c', 3],
        ['b', 2]
      ]),
      [['b']]
    ],
    [
      'ZRANGE + [b BYLEX REV',
      new Map([
        ['a', 0],
        ['b', 0],
        ['c', 0]
      ]),
      [['c', 'b']]
    ],
    [
      'ZREVRANGE 0 0 WITHSCORES',
      new Map([
        ['a', 1],
        ['b', 2.5]
      ]),
      [[['b', '2.5']]]
    ],
    [
      'ZREMRANGEBYSCORE -inf (2',
      new Map([
        ['a', 1],
        ['b', 2]
      ]),
      [1, new Map([['b', 2]]), 'kept']
    ],
    ['LPUSH a b', [Buffer.from('c')], [3, ['b', 'a', 'c'], 'kept']],
    ['LPUSHX a', undefined, [0]],
    ['LPUSH a', ['json'], 'WRONGTYPE Operation against a key holding the wrong kind of value'],
    ['RPOP 2', [Buffer.from('a'), Buffer.from('b')], [['b', 'a'], 'delete']],
    ['LTRIM -1 -1', [Buffer.from('a'), Buffer.from('b')], ['OK', ['b'], 'kept']],
    ['LPOS a RANK -1', [Buffer.from('a'), Buffer.from('a')], [1]],
    ['INCR 1', 'a', "ERR wrong number of arguments for 'incr' command"],
    ['toString', 'a', "ERR unknown command 'toString'"]
  ])('%s on %j gives %j', (line, value, expected) => {
    expect(after(line, value === undefined ? undefined : { value })).toEqual(expected)
  })

  it('that changes only the lifetime leaves the bytes as they are', () => {
    const held = {
      bytes: defaultCodec.encode({ a: new Date(0) }, { cache: '', key: '' }),
      codec: defaultCodec,
      expiresAt: NOW + 5
    }
    const { change } = run('PERSIST', [], held, TERMS)
    expect(typeof change === 'object' && change.bytes === held.bytes).toBe(true)
  })

  /** A pattern that tries all ways would need hours. */
  it('returns quickly for a long score that is no number', () => {
    const given = [Buffer.from(`${'1'.repeat(3_000_000)}x`), Buffer.from('ada')]
    expect(run('ZADD', given, undefined, TERMS).refusal).toBe('ERR value is not a valid float')
  })

  it('refuses bytes that only the codec of an application can read', () => {
    const held = { bytes: Uint8Array.of(3, 1), codec: defaultCodec, expiresAt: NOW }
    expect(run('INCR', [], held, TERMS).refusal).toMatch(/codec/)
  })
})
