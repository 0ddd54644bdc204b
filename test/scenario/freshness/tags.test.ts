/**
 * `invalidateTag` drops all values that have a tag, in every member. A value that was read from the origin before does
 * not come back.
 */
import { describe, expect, it, vi } from 'vitest'
import type { PartialError } from '../../../lib/base/errors.ts'
import type { LoadContext } from '../../../lib/cluster/topology/cache-definition.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import { Sweeper } from '../../../lib/store/sweeper.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { errorOf, keyOf, mesh, orOurError, products, times, watch, withProducts } from '../../support/scenario.ts'

const offers = (t: Cluster, by: number) => mesh(t, by).cache<unknown>('offers')
const KEYS = times(60, i => `key-${i}`)
const tagOf = (i: number): string => (i % 3 === 0 ? 'red' : 'blue')

/** Every third key has the tag `red`, the others `blue`, and all have `goods`. One more key has no tag. */
async function fill(t: Cluster, by = 0): Promise<void> {
  await t.until(products(t, by).setMany(KEYS.map((key, i) => [key, i, { tags: [tagOf(i), 'goods'] }] as const)))
  await t.until(products(t, by).set('plain', 'plain'))
}

const remainingValues = async (t: Cluster, by: number): Promise<unknown[]> => {
  const values = await t.until(products(t, by).getMany([...KEYS, 'plain']))
  return values.filter(value => value !== undefined)
}
const BLUE_VALUES = KEYS.flatMap((_, i) => (tagOf(i) === 'blue' ? [i] : []))

async function listedKeys(t: Cluster, by: number): Promise<string[]> {
  const all: string[] = []
  const iterate = async (): Promise<void> => {
    for await (const key of products(t, by).keys()) all.push(key)
  }
  await t.until(iterate())
  return all
}

/** Each load returns another row. Its tag is known only when the load completes. */
async function startLoading(seed: number, options: object = {}) {
  let calls = 0
  const t: Cluster = await withProducts(3, seed, {
    load: () => {
      const row = { number: ++calls, tag: 'red' }
      return t.sleep('1s').then(() => row)
    },
    tags: ({ tag }: { tag: string }) => [tag],
    ...options
  })
  return { t, key: keyOf(t, 0), calls: () => calls }
}

describe('invalidateTag', () => {
  it('drops all values with the tag in all members, and no others', async () => {
    const t = await withProducts(5, 9400)
    await fill(t)
    await t.until(products(t, 3).invalidateTag('red'))
    for (const by of [0, 1, 4]) expect(await remainingValues(t, by)).toEqual([...BLUE_VALUES, 'plain'])
    expect((await listedKeys(t, 2)).length).toBe(BLUE_VALUES.length + 1)
    expect(await t.until(products(t, 1).getEntry('key-1'))).toMatchObject({ tags: ['blue', 'goods'] })
    // A value that is written later stays, even with the same tag.
    await t.until(products(t, 1).set('key-0', 'new', { tags: ['red'] }))
    expect(await t.until(products(t, 2).get('key-0'))).toBe('new')
    await t.until(products(t, 2).invalidateTag(['nobody', 'goods']))
    expect(await remainingValues(t, 0)).toEqual(['new', 'plain'])
  })

  it('applies to one cache, or to all caches if it is called on the mesh', async () => {
    const t = await withProducts(3, 9401)
    await fill(t)
    mesh(t, 1).cache('offers', { ttl: '1h' })
    await t.until(offers(t, 1).set('one', 1, { tags: ['red'] }))
    await t.until(products(t, 0).invalidateTag('red'))
    expect(await t.until(offers(t, 1).get('one'))).toBe(1)
    await t.until(mesh(t, 0).invalidateTag('red'))
    expect(await t.until(offers(t, 1).get('one'))).toBeUndefined()
    expect(await remainingValues(t, 1)).toEqual([...BLUE_VALUES, 'plain'])
  })

  it('frees the memory at primaries and backups within `tombstoneTtl`, and causes no repairs', async () => {
    const t = await withProducts(3, 9402, { backups: 1 }, { options: { tombstoneTtl: '30s' } })
    await fill(t)
    await t.run('2s')
    const sent = t.meshes.map(member => member.stats().recordsPushedTotal)
    await t.until(products(t, 0).invalidateTag('goods'))
    await t.run('65s')
    expect(t.meshes.map(member => member.stats().records)).toEqual(t.meshes.map(() => expect.any(Number)))
    expect(t.meshes.reduce((sum, member) => sum + member.stats().records, 0)).toBe(2)
    expect(t.meshes.map(member => member.stats().recordsPushedTotal)).toEqual(sent)
  })

  it('is known to the backups, so it outlasts a crash', async () => {
    const t = await withProducts(4, 9403, { backups: 1 })
    await fill(t)
    await t.run('1s')
    await t.until(products(t, 0).invalidateTag('red'))
    t.crash(2)
    await t.run('8s')
    expect(await remainingValues(t, 0)).toEqual([...BLUE_VALUES, 'plain'])
  })

  it('reaches members that were cut off, and members that join', async () => {
    const t = await withProducts(4, 9404, { backups: 1 })
    await fill(t)
    await t.run('1s')
    t.cut([3], [0, 1, 2])
    await t.run('15s')
    await t.until(products(t, 0).invalidateTag('red'))
    t.restart(2)
    await t.run('5s')
    t.heal()
    await t.run('10s')
    for (const by of [0, 2, 3]) expect(await remainingValues(t, by), `member ${by}`).toEqual([...BLUE_VALUES, 'plain'])
  })

  it('invalidates near entries in all data members before it resolves', async () => {
    const t = await withProducts(3, 9405, { backups: 0 })
    await t.until(products(t, 1).set('k', 1, { tags: ['red'] }))
    for (const by of [0, 1, 2])
      for (let i = 0; i < 3; i++) await t.until(products(t, by).get('k')).then(() => t.run(20))
    expect(t.meshes.reduce((sum, member) => sum + member.stats().nearEntries, 0)).toBe(2)
    await t.until(products(t, 0).invalidateTag('red'))
    for (const by of [0, 1, 2]) {
      expect(products(t, by).peek('k')).toBeUndefined()
      expect(await t.until(products(t, by).get('k'))).toBeUndefined()
    }
  })

  it('names the members that have not confirmed, and reaches them later', async () => {
    const t = await withProducts(3, 9406)
    await fill(t)
    t.pause(0)
    const error = (await errorOf(t, products(t, 1).invalidateTag('red', { timeout: '500ms' }))) as PartialError
    expect(error).toMatchObject({ code: 'ERR_MESH_PARTIAL', cache: 'products', retryable: true })
    expect(error.message).toContain(
      "1 of 3 members have not confirmed that tag 'red' of cache 'products' is invalidated: member-0[1]."
    )
    const all = (await errorOf(t, mesh(t, 1).invalidateTag(['a', 'b'], { timeout: '500ms' }))) as PartialError
    expect(all.message).toContain("that tags 'a', 'b' of all caches are invalidated: member-0[1].")
    expect(all.cache).toBeUndefined()
    t.resume(0)
    await t.run('40s')
    expect(await remainingValues(t, 0)).toEqual([...BLUE_VALUES, 'plain'])
  })

  it('rejects invalid tags and options, and says what it expected', async () => {
    const t = await withProducts(1, 9407)
    for (const tags of [undefined, '', 7, [''], ['x'.repeat(201)], times(65, String)]) {
      const error = await errorOf(t, products(t, 0).invalidateTag(tags as never))
      expect(error, String(tags)).toMatchObject({ code: 'ERR_MESH_OPTION' })
      expect(error.message).toContain("Expected the tags to invalidate in cache 'products' to be")
    }
    const error = await errorOf(t, mesh(t, 0).invalidateTag('a', { hard: true } as never))
    expect(error.message).toContain('invalidateTag of the mesh')
    expect((await errorOf(t, mesh(t, 0).invalidateTag('a', 5 as never))).message).toContain('mesh.invalidateTag(tag, {')
    await t.until(products(t, 0).invalidateTag([]))
  })

  it('invalidates an older value without the tag that a primary has written in a split', async () => {
    const t = await withProducts(3, 7311)
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'first'] as const)))
    await t.run('1s')
    t.cut([0], [1, 2])
    await t.run('6s')
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'older'] as const)))
    await t.run('1s')
    await t.until(Promise.all(KEYS.map(key => products(t, 1).set(key, 'newer', { tags: ['red'] }))))
    await t.run('1s')
    // The sweep of a large store has not found the values yet when the split ends.
    const sweep = vi.spyOn(Sweeper.prototype, 'sweep').mockReturnValue(0)
    vi.spyOn(Sweeper.prototype, 'isBehind', 'get').mockReturnValue(false)
    await t.until(products(t, 1).invalidateTag('red'))
    t.heal()
    await t.run('6s')
    sweep.mockRestore()
    expect(new Set(await t.until(products(t, 0).getMany(KEYS)))).toEqual(new Set([undefined]))
  })

  it('leaves no older value without the tag at a backup that has missed both changes', async () => {
    const t = await withProducts(3, 9407, { backups: 1 })
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    // With another key in the partition, the backup goes on following it.
    const partitionOf = (name: string): number => t.partsOf(0).topology.partitionOf('["products","1"]', `s${name}`)
    const neighbour = times(50_000, i => `n${i}`).find(name => partitionOf(name) === partitionOf(key)) as string
    for (const name of [key, neighbour]) await t.until(products(t, 0).set(name, 'old'))
    await t.run('1s')
    t.cut([1], [0, 2])
    await t.until(orOurError(products(t, 0).set(key, 'new', { tags: ['red'], timeout: '200ms' })))
    await t.until(orOurError(products(t, 0).invalidateTag('red', { timeout: '200ms' })))
    t.disconnect(0, 1)
    t.heal()
    await t.run('5s')
    t.crash(0)
    await t.run('10s')
    expect(await t.until(products(t, 2).getMany([key, neighbour]))).toEqual([undefined, 'old'])
  })
})

describe('invalidateTag with soft', () => {
  const windows = { staleWhileRevalidate: '1m' } as const

  it('makes values with the tag stale if the cache has a stale window', async () => {
    let calls = 0
    const t = await withProducts(3, 9430, {
      ...windows,
      load: (key: string) => `${key} of call ${++calls}`,
      tags: (_: string, key: string) => [key]
    })
    const red = keyOf(t, 0)
    const blue = keyOf(t, 1)
    const first = await Promise.all([red, blue].map(key => t.until(products(t, 2).get(key))))
    await t.until(products(t, 2).invalidateTag(red, { soft: true }))
    const entry = async (key: string) => t.until(products(t, 2).getEntry(key, { load: false }))
    expect([await entry(red), await entry(blue)]).toMatchObject([
      { stale: true, value: first[0] },
      { stale: false, value: first[1] }
    ])
    // The read returns the old value, and a load refreshes it.
    expect(await t.until(products(t, 1).get(red))).toBe(first[0])
    await t.run('1s')
    expect(await t.until(products(t, 1).get(red))).toBe(`${red} of call 3`)
    expect(await t.until(products(t, 1).get(blue))).toBe(first[1])
  })

  it('applies to all caches, and drops the values of a cache without a stale window', async () => {
    const t = await withProducts(3, 9431, windows)
    mesh(t, 1).cache('offers', { ttl: '1h' })
    for (const cache of [products(t, 0), offers(t, 1)]) await t.until(cache.set('one', 1, { tags: ['red'] }))
    await t.until(mesh(t, 2).invalidateTag('red', { soft: true }))
    expect(await t.until(products(t, 2).getEntry('one', { load: false }))).toMatchObject({ value: 1, stale: true })
    expect(await t.until(offers(t, 2).get('one'))).toBeUndefined()
    await t.until(offers(t, 1).set('one', 2, { tags: ['red'] }))
    await t.until(offers(t, 1).invalidateTag('red', { soft: true }))
    expect(await t.until(offers(t, 2).get('one'))).toBeUndefined()
  })

  it('discards the result of an earlier load', async () => {
    const { t, key } = await startLoading(9432, windows)
    const early = watch(t, products(t, 1).get(key))
    await t.run('100ms')
    await t.until(products(t, 1).invalidateTag('red', { soft: true }))
    const late = watch(t, products(t, 2).get(key))
    await t.run('3s')
    expect([early.value, late.value]).toMatchObject([{ number: 1 }, { number: 2 }])
  })
})

describe('a load that runs during invalidateTag', () => {
  it('serves only the callers from before its begin, and the others share a new load', async () => {
    const { t, key, calls } = await startLoading(9410)
    const first = watch(t, products(t, 0).get(key))
    await t.run('50ms')
    const others = [1, 2].map(by => watch(t, products(t, by).get(key)))
    await t.run('50ms')
    await t.until(products(t, 1).invalidateTag('red'))
    others.push(...[0, 1, 2].map(by => watch(t, products(t, by).get(key))))
    await t.run('3s')
    expect(first.value).toEqual({ number: 1, tag: 'red' })
    expect(others.map(({ value }) => value)).toEqual(times(5, () => ({ number: 2, tag: 'red' })))
    expect(await t.until(products(t, 2).get(key))).toEqual({ number: 2, tag: 'red' })
    expect(calls()).toBe(2)
  })

  it('does not serve a caller that came between two invalidations', async () => {
    for (const [first, second] of [
      ['red', 'red'],
      ['red', 'row'],
      ['row', 'red']
    ] as const) {
      const { t, key } = await startLoading(9413, { tags: () => ['red', 'row'] })
      const early = watch(t, products(t, 1).get(key))
      await t.run('100ms')
      await t.until(products(t, 1).invalidateTag(first))
      const between = watch(t, products(t, 2).get(key))
      await t.run('100ms')
      await t.until(mesh(t, 1).invalidateTag(second))
      await t.run('4s')
      const rows = [early.value, between.value]
      expect(rows, `${first}, ${second}`).toMatchObject([{ number: 1 }, { number: 2 }])
    }
  })

  it('is stored if its value has another tag', async () => {
    const { t, key, calls } = await startLoading(9411)
    const early = watch(t, products(t, 1).get(key))
    await t.run('100ms')
    await t.until(products(t, 1).invalidateTag('blue'))
    await t.run('2s')
    expect(early.state).toBe('fulfilled')
    expect(await t.until(products(t, 2).get(key))).toEqual({ number: 1, tag: 'red' })
    expect(calls()).toBe(1)
  })

  it('is not stored if its tag is invalidated, even under a lease', async () => {
    const t: Cluster = await withProducts(3, 9412)
    const key = keyOf(t, 0)
    const slow = (value: string) => (): Promise<string> => t.sleep('1s').then(() => value)
    const early = watch(t, products(t, 1).getOrSet(key, slow('old'), { tags: ['red'] }))
    await t.run('100ms')
    await t.until(products(t, 2).invalidateTag('red'))
    const late = watch(t, products(t, 2).getOrSet(key, slow('new'), { tags: ['red'] }))
    await t.run('3s')
    expect([early.value, late.value]).toEqual(['old', 'new'])
    expect(await t.until(products(t, 0).get(key))).toBe('new')
  })

  it('is not joined by a new primary, which cannot know when it began', { tags: ['long'] }, async () => {
    for (let seed = 9420; seed < 9426; seed++) {
      const { t, key } = await startLoading(seed)
      const early = watch(t, products(t, 0).get(key))
      await t.run('100ms')
      const leaving = watch(t, mesh(t, 0).leave())
      await t.run('30ms')
      await t.until(products(t, 1).invalidateTag('red'))
      const late = watch(t, products(t, 2).get(key))
      await t.run('6s')
      expect([early.state, late.state, leaving.state]).toEqual(['fulfilled', 'fulfilled', 'fulfilled'])
      expect((late.value as { number: number }).number, `seed ${seed}`).toBeGreaterThan(1)
      expect((await t.until(products(t, 1).get(key))) as object, `seed ${seed}`).toMatchObject({
        number: expect.any(Number)
      })
    }
  })
})

it('an update gives the value the tags that the function of the cache finds in it', async () => {
  const t = await withProducts(3, 1140, { tags: (colours: string[]) => colours } as never)
  await t.until(products(t, 0).set('hat', ['red']))
  for (const colours of [['blue'], []]) {
    await t.until(products(t, 1).update('hat', () => colours))
    expect((await t.until(products(t, 2).getEntry('hat')))?.tags).toEqual(colours)
  }
})

it('a value keeps its tags if an update or a transaction gives it a new TTL', async () => {
  const t = await withProducts(3, 1142)
  await t.until(products(t, 0).set('hat', 1, { tags: ['red'] }))
  await t.until(products(t, 1).update('hat', () => 2, { ttl: '1m' }))
  await t.until(products(t, 1).transaction('hat', run => run('EXPIRE', 30)))
  expect(await t.until(products(t, 2).getEntry('hat'))).toMatchObject({ value: 2, tags: ['red'] })
})

it('a result that found nothing keeps the tags of its call', async () => {
  const t = await withProducts(3, 1141, { negativeTtl: '1h' })
  const read = (row: string | null) => t.until(products(t, 0).getOrSet('hat', () => row, { tags: ['red'] }))
  expect([await read(null), await read('new')]).toEqual([null, null])
  await t.until(products(t, 1).invalidateTag('red'))
  expect(await read('new')).toBe('new')
})

it('a promise of tags that rejects fails the call, and not the process', async () => {
  const t = await withProducts(1, 1148, { tags: () => Promise.reject(new Error('down')) } as never)
  expect(await errorOf(t, products(t, 0).set('a', 'one'))).toMatchObject({ code: 'ERR_MESH_OPTION' })
})

it('getOrSet refuses wrong tags before it loads, so other callers of the key meet no back-off', async () => {
  const t = await withProducts(3, 1149)
  const load = vi.fn(() => 'hat')
  const wrong = products(t, 0).getOrSet('hat', load, { tags: [''] })
  expect(await errorOf(t, wrong)).toMatchObject({ code: 'ERR_MESH_OPTION' })
  expect(load).not.toHaveBeenCalled()
  expect(await t.until(products(t, 1).getOrSet('hat', load))).toBe('hat')
})

it('a loader may choose its tags and its TTL in two calls of store', async () => {
  const load = (key: string, { store }: LoadContext) => {
    store(key === 'secret' ? false : { tags: ['red'] })
    store(key === 'secret' ? { tags: ['red'] } : { ttl: '1m' })
    return key
  }
  const t = await withProducts(3, 1150, { load })
  await t.until(products(t, 0).getMany(['hat', 'secret']))
  expect(await t.until(products(t, 1).hasMany(['hat', 'secret']))).toEqual([true, false])
  expect(await t.until(products(t, 1).getEntry('hat'))).toMatchObject({ tags: ['red'] })
  await t.run('61s')
  expect(await t.until(products(t, 2).has('hat'))).toBe(false)
})

it('a new link carries many tombstones once, and not with the question for each epoch', async () => {
  const t = await withProducts(5, 9801)
  await t.until(products(t, 0).setMany(times(100, i => [`key ${i}`, i])))
  for (const index of [4, 3, 2]) await t.until(mesh(t, index).leave())
  const tags = times(900, i => `tag ${i}`)
  for (let i = 0; i < tags.length; i += 30) await t.until(products(t, 0).invalidateTag(tags.slice(i, i + 30)))
  await t.run('3s')
  const transfer = vi.spyOn((mesh(t, 0) as LocalMember).modules.client, 'transfer')
  t.disconnect(0, 1)
  await t.run('3s')
  const carried = transfer.mock.calls.flatMap(([, request]) =>
    request.type === 'ask' ? request.tombstones.length : []
  )
  expect(carried.length).toBeGreaterThan(1)
  expect(carried.filter(count => count > 0)).toEqual([tags.length])
  expect(mesh(t, 0).stats().partitionsSyncing).toBe(0)
})
