/** A region with files stops and comes back, while the other one goes on (regions.md R9). */
import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

const EU = [0, 1]
const US = [2, 3]
const KEYS = times(60, i => `k${i}`)
const FLOOD = times(3_000, i => `x${i}`)

async function twoRegions(seed: number, tombstoneTtl: '20s' | '1h' = '20s') {
  const origin = { row: 1, calls: 0 }
  const declare = (member: Mesh): void => {
    const options = { ttl: '1d', maxBytes: '64kb' } as const
    member.cache<string[]>('carts', { ...options, regions: 'copy', merge: (a, b) => [...a.value, ...b.value] })
    member.cache('secrets', { ...options, regions: 'copy', persist: false })
    const load = (): number => {
      origin.calls++
      return origin.row
    }
    member.cache('rows', { ...options, load, tags: () => ['all'] })
  }
  const t = await formed(4, {
    seed,
    newIds: true,
    faults: { betweenRegionsMs: 80 },
    start: member => void member.on('ready', () => declare(member)),
    options: index => ({
      region: EU.includes(index) ? 'eu' : 'us',
      persist: 'cache',
      tombstoneTtl,
      memory: '128mb'
    })
  })
  await t.run('7s')
  const cache = (region: number[], name: string): Cache<unknown> => mesh(t, region[0] as number).cache(name)
  const write = (region: number[], name: string, value: unknown, keys = KEYS) =>
    t.until(cache(region, name).setMany(keys.map(key => [key, value])))
  const read = (region: number[], name: string) => t.until(Promise.all(KEYS.map(key => cache(region, name).get(key))))
  const end = async (region: number[], how: 'leave' | 'crash'): Promise<void> => {
    if (how === 'leave') await t.until(Promise.all(region.map(index => mesh(t, index).leave())))
    else await t.run('6s')
    for (const index of region) t.crash(index)
  }
  /** The older files are gone after this. */
  const start = async (region: number[]): Promise<void> => {
    for (const index of region) t.restart(index)
    await t.run('40s')
  }
  const heal = async (): Promise<void> => {
    t.heal()
    await t.run('20s')
  }
  return { t, origin, cache, write, read, end, start, heal }
}

describe.each(['leave', 'crash'] as const)('a region that comes back with its files after a %s', how => {
  it('does not merge its old carts with the newer ones of the other region', { tags: ['long'] }, async () => {
    const { t, write, read, end, start } = await twoRegions(1)
    await write(EU, 'carts', ['lamp'])
    await t.run(500)
    await end(EU, how)
    await write(US, 'carts', [])
    await start(EU)
    for (const region of [EU, US]) expect(await read(region, 'carts')).toEqual(KEYS.map(() => []))
  })

  it('costs the other region no loads, also the second time', { tags: ['long'] }, async () => {
    const { t, origin, write, read, end, start } = await twoRegions(2)
    await write(EU, 'rows', 1)
    await t.run('11s')
    await read(US, 'rows')
    for (let round = 0; round < 2; round++) {
      await end(EU, how)
      await start(EU)
    }
    await read(US, 'rows')
    expect(origin.calls).toBe(KEYS.length)
  })
})

it('a restart with a full table of tags costs the other region no loads', { tags: ['long'] }, async () => {
  const { t, origin, cache, read, end, start } = await twoRegions(6, '1h')
  for (let round = 0; round < 66; round++) {
    await t.until(Promise.all(times(500, i => cache(EU, 'rows').invalidateTag(`${round} ${i}`))))
    await t.run('2s')
  }
  await read(US, 'rows')
  await end(EU, 'leave')
  await start(EU)
  await read(US, 'rows')
  expect(origin.calls).toBe(KEYS.length)
})

describe('a restart from the files during a cut', () => {
  it('keeps an invalidation that is some minutes old', { tags: ['long'] }, async () => {
    const { t, origin, cache, read, end, start, heal } = await twoRegions(7, '1h')
    await read(US, 'rows')
    t.cut(EU, US)
    origin.row = 2
    await t.until(cache(EU, 'rows').invalidateTag('all'))
    await t.run('2m')
    await end(EU, 'crash')
    await start(EU)
    await heal()
    expect(await read(US, 'rows')).toEqual(KEYS.map(() => 2))
  })

  it.each([false, true])(
    'keeps an invalidation that no store has any more, with soft: %s',
    { tags: ['long'] },
    async soft => {
      const { t, origin, cache, read, end, start, heal } = await twoRegions(3)
      await read(US, 'rows')
      t.cut(EU, US)
      origin.row = 2
      await t.until(cache(EU, 'rows').invalidateTag('all', { soft }))
      await t.run('30s')
      for (let round = 0; round < 2; round++) {
        await end(EU, 'crash')
        await start(EU)
      }
      await heal()
      expect(await read(US, 'rows')).toEqual(KEYS.map(() => 2))
    }
  )

  it('keeps an invalidation through a second crash during the start, although the files are due to shrink', {
    tags: ['long']
  }, async () => {
    const { t, origin, cache, read, end, start, heal } = await twoRegions(3)
    await read(US, 'rows')
    t.cut(EU, US)
    origin.row = 2
    await t.until(cache(EU, 'rows').invalidateTag('all'))
    await t.run('30s')
    const large = mesh(t, 0).cache('large', { ttl: '1d', regions: false })
    for (const key of KEYS) await t.until(large.set(key, new Uint8Array(300_000)))
    await t.run('3s')
    await t.until(large.clear())
    await end(EU, 'leave')
    // Each of them waits for the other one.
    for (const index of EU) {
      t.restart(index)
      await t.run('4s')
      t.crash(index)
    }
    await start(EU)
    await heal()
    expect(await read(US, 'rows')).toEqual(KEYS.map(() => 2))
  })

  it('drops its own write from the files if the other region has forgotten a later delete', {
    tags: ['long']
  }, async () => {
    const { t, origin, cache, write, read, end, start } = await twoRegions(8)
    t.cut(EU, US)
    await write(US, 'rows', 1)
    await end(US, 'crash')
    origin.row = 2
    await t.until(cache(EU, 'rows').deleteMany([...KEYS, ...FLOOD]))
    t.heal()
    await start(US)
    expect(await read(US, 'rows')).toEqual(KEYS.map(() => 2))
  })

  it('drops a row from the files that was loaded after the change, before its cache is declared', {
    tags: ['long']
  }, async () => {
    const { t, origin, cache, read, end, start } = await twoRegions(6)
    t.cut(EU, US)
    await t.until(cache(EU, 'rows').deleteMany(KEYS))
    await t.run('1s')
    await read(US, 'rows')
    origin.row = 2
    await end(US, 'crash')
    t.heal()
    await start(US)
    expect(await read(US, 'rows')).toEqual(KEYS.map(() => 2))
  })

  it('keeps the later of two writes in its region', { tags: ['long'] }, async () => {
    const { t, write, read, end, start } = await twoRegions(8)
    t.cut(EU, US)
    await write(EU, 'rows', 2)
    await t.run('1s')
    await write(US, 'rows', 3)
    await end(US, 'crash')
    t.heal()
    await start(US)
    expect(await read(US, 'rows')).toEqual(KEYS.map(() => 3))
  })

  it('keeps the copies that were written right after a clear, before their cache is declared', {
    tags: ['long']
  }, async () => {
    const { t, cache, write, read, end, start } = await twoRegions(7)
    t.cut(EU, US)
    await t.until(cache(EU, 'carts').clear())
    await t.run('1s')
    await write(EU, 'carts', ['lamp'])
    await end(US, 'crash')
    t.heal()
    await start(US)
    expect(await read(US, 'carts')).toEqual(KEYS.map(() => ['lamp']))
  })

  it('loses no copies of a cache without files, whose tombstones did not fit in memory', {
    tags: ['long']
  }, async () => {
    const { t, cache, write, read, end, start, heal } = await twoRegions(5)
    await write(US, 'secrets', 1)
    await t.run('1s')
    t.cut(EU, US)
    await t.until(cache(EU, 'secrets').deleteMany(FLOOD))
    await end(EU, 'crash')
    await start(EU)
    await heal()
    expect(await read(EU, 'secrets')).toEqual(KEYS.map(() => 1))
  })

  it.each([
    ['sender', EU],
    ['receiver', US]
  ])(
    'undoes no deletes whose tombstones did not fit in memory, if the %s restarts',
    { tags: ['long'] },
    async (_, restarted) => {
      const { t, cache, write, read, end, start, heal } = await twoRegions(4)
      await write(US, 'carts', ['lamp'], [...KEYS, 'kept'])
      await t.run('1s')
      t.cut(EU, US)
      for (const keys of [KEYS, FLOOD]) await t.until(cache(EU, 'carts').deleteMany(keys))
      await end(restarted, 'crash')
      await start(restarted)
      await heal()
      for (const region of [EU, US]) {
        expect(await read(region, 'carts')).toEqual(KEYS.map(() => undefined))
        expect(await t.until(cache(region, 'carts').get('kept'))).toEqual(['lamp'])
      }
    }
  )
})
