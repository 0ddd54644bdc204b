/** Regions during a deploy: two versions of a cache are in use (deletes.md T8). */
import { describe, expect, it } from 'vitest'
import { formed, keyOf, mesh, products } from '../../support/scenario.ts'

/** Members 0 and 1 are in eu, and 2 and 3 in us. */
const withVersions = (versions: readonly number[], options: object) =>
  formed(4, {
    seed: 70,
    start: (member, index) => member.cache('products', { ttl: '1d', version: versions[index], ...options }),
    options: index => ({ region: index < 2 ? 'eu' : 'us' }),
    faults: { betweenRegionsMs: 80 }
  })

describe('regions with two versions of a cache', () => {
  it.each([
    ['both versions', [1, 2, 1, 2], undefined],
    ['one version', [1, 2, 1, 1], 'new']
  ])('copy a value with a writer to a region with %s', async (_, versions, other) => {
    const t = await withVersions(versions, { regions: 'copy', writer: () => {} })
    await t.until(products(t, 3).set('k', 'old'))
    await t.run('1s')
    await t.until(products(t, 0).set('k', 'new'))
    await t.run('1s')
    const values = await t.until(Promise.all([0, 1, 2, 3].map(index => products(t, index).get('k'))))
    expect(values).toEqual(['new', undefined, 'new', other])
  })

  it('keep the copy of a queued write whose key moves', async () => {
    const t = await withVersions([1, 2, 1, 2], { regions: 'copy', writer: () => {}, writeBehind: { delay: '1m' } })
    const key = keyOf(t, 0)
    await t.until(products(t, 0).set(key, 'new'))
    await t.until(mesh(t, 0).leave())
    await t.run('1s')
    expect(await t.until(products(t, 2).get(key))).toBe('new')
  })

  it('keep the later of two writes in different versions', async () => {
    const t = await withVersions([1, 1, 2, 2], { regions: 'copy', writer: () => {} })
    t.cut([0, 1], [2, 3])
    await t.until(products(t, 0).set('k', 'earlier'))
    await t.run('1s')
    await t.until(products(t, 2).set('k', 'later'))
    t.heal()
    await t.run('6s')
    expect(await t.until(Promise.all([0, 2].map(index => products(t, index).get('k'))))).toEqual([undefined, 'later'])
  })

  it.each(['before', 'after'])(
    'keep no old row that was loaded %s the change of the other version arrived',
    async when => {
      let row = 'old'
      const t = await withVersions([1, 1, 2, 2], { load: () => row })
      await t.until(products(t, 0).delete('k'))
      await t.run(when === 'before' ? '20ms' : '1s')
      expect(await t.until(products(t, 2).get('k'))).toBe('old')
      row = 'new'
      await t.run('11s')
      expect(await t.until(products(t, 2).get('k'))).toBe('new')
    }
  )

  it('hear of a late write-behind in the other version', async () => {
    let row = 'old'
    const writer = (_: string, value: string) => {
      row = value
    }
    const t = await withVersions([1, 1, 2, 2], { load: () => row, writer, writeBehind: { delay: '30s' } })
    await t.until(products(t, 0).set('k', 'new'))
    await t.run('15s')
    expect(await t.until(products(t, 2).get('k'))).toBe('old')
    await t.run('20s')
    expect(await t.until(products(t, 2).get('k'))).toBe('new')
  })
})

describe('a region with records of a cache that none of its members has declared', () => {
  const options = (index: number) => ({ region: index < 2 ? 'eu' : 'us' })

  it('tells the changes of a version that was replaced during a cut', async () => {
    const now = { version: 1, row: 'old' }
    const t = await formed(4, {
      seed: 71,
      options,
      start: member => member.cache('products', { ttl: '1d', version: now.version, load: () => now.row })
    })
    await t.until(products(t, 2).get('k'))
    t.cut([0, 1], [2, 3])
    Object.assign(now, { version: 2, row: 'new' })
    await t.until(products(t, 0).delete('k'))
    for (const index of [0, 1, 0, 1]) {
      await t.until(mesh(t, index).leave())
      t.restart(index)
      await t.run('8s')
    }
    t.heal()
    await t.run('6s')
    expect(await t.until(products(t, 2).get('k'))).toBe('new')
  })

  it('gives the copies back to a region that has started anew', async () => {
    const copied = { ttl: '1d', regions: 'copy' } as const
    const t = await formed(4, {
      seed: 72,
      options,
      start: (member, index) => index < 2 && member.cache('products', copied)
    })
    await t.until(products(t, 0).set('k', 'kept'))
    await t.run('1s')
    for (const index of [0, 1]) t.crash(index)
    for (const index of [0, 1]) t.restart(index)
    await t.run('5s')
    expect(await t.until(products(t, 0).get('k'))).toBe('kept')
  })
})

it('a version with regions: false stays in its region when the next one is copied', async () => {
  let declared: object = { version: 1, regions: false }
  const t = await formed(2, {
    seed: 73,
    options: index => ({ region: index === 0 ? 'eu' : 'us', persist: 'cache' }),
    start: member => member.cache('products', { ttl: '1d', ...declared })
  })
  t.cut([0], [1])
  await t.run('8s')
  for (const index of [1, 0]) await t.until(products(t, index).set('k', index)).then(() => t.run('2s'))
  declared = { version: 2, regions: 'copy' }
  t.crash(0)
  t.restart(0)
  t.heal()
  await t.run('10s')
  expect(await t.until(products(t, 1).get('k'))).toBe(1)
})
