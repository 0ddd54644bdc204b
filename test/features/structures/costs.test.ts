/** A small command on a large value does little work. The tests count it, because times depend on the machine. */
import { afterEach, expect, it, vi } from 'vitest'
import { defaultCodec } from '../../../lib/base/codec/values.ts'
import { step } from '../../../lib/features/structures/run.ts'
import { keyOf, products, times, withProducts } from '../../support/scenario.ts'
import { bytesSentBy } from '../../support/traffic.ts'

const SIZE = 1_000
const TERMS = { now: 0, meshNow: 0, bytesMax: 1e6, random: { integer: () => 0 } }

afterEach(() => {
  vi.restoreAllMocks()
})

function replyTo(line: string, value: unknown): unknown {
  const [name = '', ...words] = line.split(' ')
  const given = words.map(word => Buffer.from(word))
  return step(name, given, { value, expiresAt: 1, tags: [] }, TERMS, 0).reply
}

it.each([
  'ZREVRANGE 0 9',
  'ZRANGEBYSCORE -inf +inf LIMIT 5 10',
  'ZREVRANGEBYSCORE +inf -inf LIMIT 5 10',
  'ZCOUNT -inf +inf',
  'ZPOPMAX',
  `LTRIM 0 ${SIZE}`
])('%s does not copy its whole range', line => {
  const value = line.startsWith('L') ? times(SIZE, i => Buffer.of(i)) : new Map(times(SIZE, i => [`m${i}`, i] as const))
  const spies = [vi.spyOn(Array.prototype, 'slice'), vi.spyOn(Array.prototype, 'toReversed')]
  replyTo(line, value)
  const lengths = spies.flatMap(({ mock }) => mock.results.map(({ value }) => value.length))
  expect(Math.max(0, ...lengths)).toBeLessThanOrEqual(10)
})

it.each(['LREM 1 a', 'LREM -1 a', 'LPOS a', 'LINSERT AFTER a b'])('%s ends its search at the first item', line => {
  const equals = vi.spyOn(Buffer.prototype, 'equals')
  replyTo(line, Array(SIZE).fill(Buffer.from('a')))
  expect(equals.mock.calls.length).toBe(1)
})

it('SRANDMEMBER makes no pair for each member', () => {
  const members = new Set(times(SIZE, String))
  const entries = vi.spyOn(members, 'entries')
  expect(String(replyTo('SRANDMEMBER', members))).toBe('0')
  expect(entries).not.toHaveBeenCalled()
})

it('orders equal scores by the bytes of the names, and makes these bytes only for rare names', () => {
  const ordered = (names: string[]) => replyTo('ZRANGE 0 -1', new Map(names.map(name => [name, 0])))
  const compare = vi.spyOn(Buffer, 'compare')
  expect(String(ordered(['é', 'b', 'ab', 'a']))).toBe('a,ab,b,é')
  expect(compare).not.toHaveBeenCalled()
  const bytes = [Buffer.from('a'), Buffer.from('\uff21'), Buffer.from('😀'), Buffer.of(0xff)]
  expect(ordered(['\0\xff', '😀', '\uff21', 'a'])).toEqual(bytes)
})

it('a transaction copies its value once', async () => {
  const t = await withProducts(1, 1421)
  const cache = products(t, 0)
  await t.until(cache.apply('ada', 'HSET', 'first', 1))
  const walks = await t.until(
    cache.transaction('ada', run => {
      const walk = vi.spyOn(Map.prototype, Symbol.iterator)
      for (let i = 0; i < 100; i++) run('HSET', i, i)
      const { length } = walk.mock.calls
      walk.mockRestore()
      return length
    })
  )
  expect([walks, await t.until(cache.apply('ada', 'HLEN'))]).toEqual([1, 101])
})

it('a refused command leaves the own value of a transaction as it was', () => {
  const value = Array(2 ** 16).fill(Buffer.of(1))
  const push = () => step('RPUSH', [Buffer.of(2)], { value, expiresAt: 1, tags: [] }, TERMS, 0, true)
  expect(push).toThrow(/^ERR a value may have/)
  expect(value.length).toBe(2 ** 16)
})

it.each([
  ['its time was cut short', {}],
  ['it may be stale', { staleIfError: '1m' }]
] as const)('the backup gets only the edits of a large hash if %s', async (_, options) => {
  const t = await withProducts(2, 1422, { backupAcks: 1, ...options })
  const cache = products(t, 0)
  const key = keyOf(t, 0)
  await t.until(cache.apply(key, 'HSET', ...times(SIZE, i => [i, 'x'.repeat(100)]).flat()))
  const bytes = await bytesSentBy(t, async () => {
    await cache.apply(key, 'EXPIRE', 30)
    for (let i = 0; i < 5; i++) await cache.apply(key, 'HINCRBY', 'visits', 1)
  })
  expect(bytes).toBeLessThan(5_000)
  t.crash(0)
  expect(await t.until(products(t, 1).apply(key, 'HINCRBY', 'visits', 1))).toBe(6)
  expect(await t.until(products(t, 1).apply(key, 'TTL'))).toBeLessThanOrEqual(30)
})

it('a hash is not decoded again after a refused command', async () => {
  const t = await withProducts(1, 1423)
  const cache = products(t, 0)
  await t.until(cache.apply('ada', 'HSET', 'first', 1))
  await expect(t.until(cache.apply('ada', 'SCARD'))).rejects.toThrow('WRONGTYPE')
  const decode = vi.spyOn(defaultCodec, 'decode')
  await t.until(cache.apply('ada', 'HLEN'))
  expect(decode.mock.results.map(({ value }) => value)).toEqual([1])
})
