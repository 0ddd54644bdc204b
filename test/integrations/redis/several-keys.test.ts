/** Commands about several keys, which belong to several processes. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { afterAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { subtract } from '../../../lib/integrations/redis/combined-sets.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'

const mesh = await createMesh({ name: 'redis-keys', listen: false, log: false })
const server = await serveRedis(mesh, { path: join(mkdtempSync(join(tmpdir(), 'cachemesh-keys-')), 'server.sock') })
const redis = new Redis(server.address)

afterAll(async () => {
  redis.disconnect()
  await server.close()
  await mesh.leave()
})

function another(): Redis {
  const client = new Redis(server.address)
  onTestFinished(() => client.disconnect())
  return client
}

describe('a watched key', () => {
  it('aborts a batch that comes after a change', async () => {
    await redis.set('watched', 1)
    await redis.watch('watched')
    await another().set('watched', 2)
    expect(await redis.multi().set('watched', 3).exec()).toBeNull()
    expect(await redis.get('watched')).toBe('2')
    // The key is not watched any more.
    expect(await redis.multi().set('watched', 3).get('watched').exec()).toEqual([
      [null, 'OK'],
      [null, '3']
    ])
  })

  it('loses no count, however many clients add to it', async () => {
    const addOne = async (client: Redis): Promise<void> => {
      await client.watch('count')
      const count = Number(await client.get('count'))
      if (
        (await client
          .multi()
          .set('count', count + 1)
          .exec()) === null
      )
        await addOne(client)
    }
    const addTen = async (client: Redis): Promise<void> => {
      for (let i = 0; i < 10; i++) await addOne(client)
    }
    await Promise.all(Array.from({ length: 5 }, () => addTen(another())))
    expect(await redis.get('count')).toBe('50')
  })

  it('allows no second key', async () => {
    await expect(redis.watch('a', 'b')).rejects.toThrow(/^CROSSSLOT/)
    await redis.watch('a')
    await expect(redis.multi().set('a', 1).set('b', 1).exec()).rejects.toThrow(/^CROSSSLOT/)
    expect(await redis.exists('a', 'b')).toBe(0)
  })
})

it('a key gets another name, and keeps its value and its time', async () => {
  await redis.hset('old', 'price', 4)
  await redis.expire('old', 1_000)
  expect(await redis.rename('old', 'new')).toBe('OK')
  expect([await redis.exists('old'), await redis.hgetall('new')]).toEqual([0, { price: '4' }])
  expect(await redis.ttl('new')).toBeGreaterThan(900)
  await redis.set('taken', 1)
  expect([await redis.renamenx('new', 'taken'), await redis.renamenx('new', 'free')]).toEqual([0, 1])
  await expect(redis.rename('new', 'old')).rejects.toThrow('ERR no such key')
})

it('a copy may lie in another database', async () => {
  await redis.set('original', 1)
  expect(await redis.copy('original', 'original', 'DB', 1)).toBe(1)
  expect(String(await mesh.cache('redis:1').get('original'))).toBe('1')
  expect([await redis.copy('original', 'a copy'), await redis.copy('original', 'a copy')]).toEqual([1, 0])
  await expect(redis.copy('original', 'original')).rejects.toThrow(/are the same/)
})

it('a part moves from one list or set to another, and a list turns around', async () => {
  await redis.rpush('jobs', 1, 2, 3)
  expect(await redis.lmove('jobs', 'done', 'LEFT', 'RIGHT')).toBe('1')
  expect(await redis.rpoplpush('jobs', 'jobs')).toBe('3')
  expect([await redis.lrange('jobs', 0, -1), await redis.lrange('done', 0, -1)]).toEqual([['3', '2'], ['1']])
  await redis.sadd('here', 'ada')
  expect([await redis.smove('here', 'there', 'ada'), await redis.smove('here', 'there', 'ada')]).toEqual([1, 0])
  await expect(redis.lmove('jobs', 'there', 'LEFT', 'LEFT')).rejects.toThrow(/^WRONGTYPE/)
  expect(await redis.llen('jobs')).toBe(2)
})

it('a part stays where it is if its target is full', { tags: ['long'] }, async () => {
  const parts = Array.from({ length: 2 ** 16 }, (_, i) => String(i))
  await mesh.cache('redis').set('full list', Array(parts.length).fill(Buffer.from('a')))
  await mesh.cache('redis').set('full set', new Set(parts))
  await redis.rpush('waiting', 1, 2)
  await redis.sadd('guests', 'ada')
  await expect(redis.rpoplpush('waiting', 'full list')).rejects.toThrow(/^ERR a value may have/)
  await expect(redis.smove('guests', 'full set', 'ada')).rejects.toThrow(/^ERR a value may have/)
  expect([await redis.lrange('waiting', 0, -1), await redis.smembers('guests')]).toEqual([['1', '2'], ['ada']])
})

it('a pipeline joins its sets one command after the other', async () => {
  const reads = vi.spyOn(mesh.cache('redis'), 'transaction')
  await redis.pipeline().sinter('1', '2').sunion('3', '4').sdiff('5', '6').exec()
  expect(reads.mock.calls.map(([key]) => key).join('')).toBe('123456')
})

it('a pipeline copies and renames one value after the other', async () => {
  const cache = mesh.cache<unknown>('redis')
  await redis.mset('c1', 'a', 'c2', 'b', 'c3', 'c')
  const reads = vi.spyOn(cache, 'getEntry')
  const writes = vi.spyOn(cache, 'set')
  onTestFinished(() => void vi.restoreAllMocks())
  await redis.pipeline().copy('c1', 'd1', 'REPLACE').rename('c2', 'd2').copy('c3', 'd3', 'REPLACE').exec()
  const order = reads.mock.invocationCallOrder.flatMap((read, i) => [
    read,
    writes.mock.invocationCallOrder[i] as number
  ])
  expect(order).toEqual(order.toSorted((a, b) => a - b))
})

it('a difference does not look for each member in each empty set', () => {
  const first = new Map(Object.entries({ ada: 1, bob: 1 }))
  const empty = new Map<string, number>()
  const lookups = vi.spyOn(empty, 'has')
  expect(subtract([first, empty, empty], Math.max)).toEqual(first)
  expect(lookups).not.toHaveBeenCalled()
})

it('a list is sorted by other keys, or by the fields of hashes', async () => {
  await redis.rpush('products', 'desk', 'lamp', 'sofa')
  await redis.mset('price:desk', 90, 'price:lamp', 7, 'price:sofa', 400)
  await redis.hset('product:desk', 'name', 'Eve')
  await redis.hset('product:lamp', 'name', 'Ada')
  expect(await redis.sort('products', 'BY', 'price:*', 'LIMIT', 0, 2)).toEqual(['lamp', 'desk'])
  expect(await redis.sort('products', 'BY', 'product:*->name', 'DESC', 'ALPHA')).toEqual(['desk', 'lamp', 'sofa'])
  expect(
    await redis.call('SORT', 'products', 'BY', 'none', 'GET', '#', 'GET', 'product:*->name', 'STORE', 'sorted')
  ).toBe(6)
  expect(await redis.lrange('sorted', 0, -1)).toEqual(['desk', 'Eve', 'lamp', 'Ada', 'sofa', ''])
})

it('the next places come first', async () => {
  await redis.geoadd('cities', 13.4, 52.52, 'Berlin', 2.35, 48.86, 'Paris', 9.99, 53.55, 'Hamburg')
  expect(await redis.geosearch('cities', 'FROMMEMBER', 'Berlin', 'BYRADIUS', 300, 'km', 'ASC', 'WITHDIST')).toEqual([
    ['Berlin', '0.0000'],
    ['Hamburg', '255.1926']
  ])
  await redis.zadd('board', 'inf', 'ada')
  expect(await redis.geopos('board', 'ada')).toHaveLength(1)
})
