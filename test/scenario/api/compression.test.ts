/** The option `compress` changes the size of stored values, and nothing else that an application can see. */
import { describe, expect, it } from 'vitest'
import type { Entry, Mesh } from '../../../lib/index.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, formed, keyOf, mesh, products, times, withProducts } from '../../support/scenario.ts'
import { bytesSentBy } from '../../support/traffic.ts'

const PAGE = 'page'.repeat(10_000)
const COMPRESSED_BYTES_MAX = PAGE.length / 10
const compress = true

function storedBytes(t: Cluster, index = 0): number {
  return products(t, index).stats().bytes
}

describe('a cache with compress', () => {
  it.each<[string, (t: Cluster, key: string) => Promise<unknown>]>([
    ['set', (t, key) => products(t, 0).set(key, PAGE)],
    ['setMany', (t, key) => products(t, 0).setMany([[key, PAGE]])],
    ['update', (t, key) => products(t, 0).update(key, () => PAGE)],
    ['compareAndSet', (t, key) => products(t, 0).compareAndSet(key, null, PAGE)],
    ['getOrSet', (t, key) => products(t, 0).getOrSet(key, () => PAGE)]
  ])('sends and stores the value of %s compressed', async (_, write) => {
    const t = await withProducts(2, 1, { compress })
    const key = keyOf(t, 1)
    expect(await bytesSentBy(t, () => write(t, key))).toBeLessThan(COMPRESSED_BYTES_MAX)
    await t.run('1s')
    for (const index of [0, 1]) {
      expect(storedBytes(t, index)).toBeLessThan(COMPRESSED_BYTES_MAX)
      expect(await t.until(products(t, index).get(key))).toBe(PAGE)
    }
  })

  it('compresses a loaded value, and reads it from a near copy', async () => {
    const t = await withProducts(2, 1, { compress, load: () => ({ page: PAGE }) })
    const cache = products(t, 0)
    const key = keyOf(t, 1)
    for (let i = 0; i < 3; i++) expect(await t.until(cache.get(key))).toEqual({ page: PAGE })
    expect(await t.until(cache.getEntry(key))).toMatchObject({ value: { page: PAGE }, from: 'near' })
    expect(storedBytes(t, 1)).toBeLessThan(COMPRESSED_BYTES_MAX)
  })

  it('gives the value to a writer that runs behind', async () => {
    const written: unknown[] = []
    const writer = (_: string, value: unknown) => void written.push(value)
    const t = await withProducts(2, 1, { compress, writer, writeBehind: {} })
    await t.until(products(t, 0).set(keyOf(t, 1), PAGE))
    await t.run('2s')
    expect(written).toEqual([PAGE])
  })

  it('keeps its codec and compresses after a second declaration without the codec', async () => {
    const codec = {
      encode: (url: URL) => Buffer.from(url.href),
      decode: (b: Uint8Array) => new URL(`${Buffer.from(b)}`)
    }
    const t = await withProducts(1, 1, { compress, codec } as never)
    const cache = mesh(t, 0).cache<URL>('products', { ttl: '1h', compress })
    await t.until(cache.set('home', new URL(`https://example.com/${PAGE}`)))
    expect((await t.until(cache.get('home')))?.pathname).toBe(`/${PAGE}`)
    expect(storedBytes(t)).toBeLessThan(COMPRESSED_BYTES_MAX)
  })
})

describe('the size before compression counts', () => {
  it('for maxValueBytes', async () => {
    const t = await withProducts(1, 1, { compress, maxValueBytes: '10kb' })
    const cache = products(t, 0)
    expect(await errorOf(t, cache.set('written', PAGE))).toMatchObject({ code: 'ERR_MESH_VALUE_TOO_LARGE' })
    expect(await t.until(cache.getOrSet('loaded', () => PAGE))).toBe(PAGE)
    expect(await t.until(cache.has('loaded'))).toBe(false)
  })

  it.each([true, false])('for maxBytes of getMany (near: %s)', async near => {
    const t = await withProducts(2, 1, { compress, near })
    const cache = products(t, 0)
    const key = keyOf(t, 1)
    await t.until(cache.set(key, PAGE))
    for (let i = 0; i < 3; i++) await t.until(cache.get(key))
    const error = await errorOf(t, cache.getMany([key], { maxBytes: '10kb' }))
    expect(error.code).toBe('ERR_MESH_VALUE_TOO_LARGE')
  })
})

describe('commands', () => {
  it('compress a value that they replace, also at a primary that has not declared the cache', async () => {
    const t = await formed(2, { seed: 1 })
    const cache = mesh(t, 0).cache('products', { ttl: '1h', compress })
    const key = keyOf(t, 1)
    await t.until(cache.apply(key, 'SETEX', 60, PAGE))
    await t.until(cache.apply(key, 'EXPIRE', 120))
    expect(await t.until(cache.apply(key, 'GET'))).toEqual(Buffer.from(PAGE))
    expect(storedBytes(t, 1)).toBeLessThan(COMPRESSED_BYTES_MAX)
  })

  it('change a part of a compressed value, and store the result uncompressed', async () => {
    const t = await withProducts(1, 1, { compress })
    const cache = products(t, 0)
    await t.until(cache.set('hash', new Map([['page', PAGE]])))
    expect(await t.until(cache.apply('hash', 'HSET', 'title', 'home'))).toBe(1)
    expect(await t.until(cache.apply('hash', 'HVALS'))).toEqual([Buffer.from(PAGE), Buffer.from('home')])
    expect(storedBytes(t)).toBeGreaterThan(PAGE.length)
  })
})

it('a rolling deploy switches the option on and off, without a lost value or a warning', {
  tags: ['long']
}, async () => {
  const warnings: string[] = []
  const warn = (_: object, message: string) => void warnings.push(message)
  const log = { debug: () => {}, info: () => {}, warn, error: warn }
  let isOn = false
  const start = (member: Mesh) => void member.cache('products', { ttl: '1h', compress: isOn })
  const t = await formed(3, { seed: 1, start, options: () => ({ log }) })
  const keys: string[] = []
  for (isOn of [true, false])
    for (const index of [0, 1, 2]) {
      await t.until(mesh(t, index).leave())
      t.restart(index)
      await t.run('10s')
      for (const writer of [0, 1, 2]) {
        keys.push(`page ${keys.length}`)
        await t.until(products(t, writer).set(keys.at(-1) as string, PAGE))
      }
      for (const reader of [0, 1, 2])
        expect(await t.until(products(t, reader).getMany(keys))).toEqual(keys.map(() => PAGE))
    }
  expect(warnings).toEqual([])
})

it('compressed values come back from the disk after a restart without the option', async () => {
  let isOn = true
  const start = (member: Mesh) => void member.cache('products', { ttl: '1h', compress: isOn })
  const t = await formed(1, { seed: 1, start, options: () => ({ persist: 'cache' }) })
  await t.until(products(t, 0).set('home', PAGE))
  await t.run('2s')
  t.crash(0)
  isOn = false
  t.restart(0)
  await t.run('10s')
  expect(await t.until(products(t, 0).get('home'))).toBe(PAGE)
  expect(storedBytes(t)).toBeLessThan(COMPRESSED_BYTES_MAX)
})

it('a merge that yields the later value makes no new version, although its writer compresses differently', async () => {
  const merge = (a: Entry<string[]>, b: Entry<string[]>) => [...new Set([...a.value, ...b.value])].sort()
  const t = await formed(2, {
    seed: 1,
    options: index => ({ region: index === 0 ? 'eu' : 'us' }),
    start: (member, index) => member.cache('products', { ttl: '1h', regions: 'copy', merge, compress: index === 0 })
  })
  await t.run('20s')
  t.cut([0], [1])
  // Only one of the regions merges, so each writes one of the keys last.
  for (const index of [0, 1]) await t.until(products(t, 1 - index).set(`cart ${index}`, [PAGE]))
  await t.run('1s')
  const written = await t.until(Promise.all(times(2, index => products(t, index).set(`cart ${index}`, [PAGE, 'tea']))))
  t.heal()
  await t.run('10s')
  expect(mesh(t, 0).stats().mergesTotal + mesh(t, 1).stats().mergesTotal).toBe(2)
  const entries = await t.until(Promise.all(times(2, index => products(t, index).getEntry(`cart ${index}`))))
  expect(entries.map(entry => entry?.version)).toEqual(written)
})
