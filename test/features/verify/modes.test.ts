/** What a read gets in shadow mode and in a cache that is off, and how `setMode` reaches all members. */
import { describe, expect, it } from 'vitest'
import { PartialError } from '../../../lib/base/errors.ts'
import { errorOf, keyOf, mesh, times, watch, weighing } from '../../support/scenario.ts'
import { NO_COMPARISONS, type Options, type Product, QUERY_MS, Shop } from './shop.ts'

const ALL = (mode: string) => [mode, mode, mode]

/** The cache has the price 1, with a near copy in each member, and the database has the price 2. */
async function withWrongValue(seed: number, options: Parameters<typeof Shop.start>[1] = {}): Promise<Shop> {
  const shop = await Shop.start(seed, options)
  await shop.readFor(300, 'k')
  shop.commit('k', { price: 2 })
  return shop
}

describe.each(['shadow', 'off'] as const)('in the mode %s', mode => {
  it('each read with a loader gets the row, and any other read the cached value', async () => {
    const shop = await withWrongValue(16_850, { tags: () => ['sale'] })
    const [cache, { t }] = [shop.cache(1), shop]
    await t.until(cache.setMode(mode))
    expect(await t.until(cache.get('k'))).toEqual({ price: 2 })
    expect(await t.until(cache.getMany(['k', 'a']))).toEqual([{ price: 2 }, { price: 1 }])
    expect(await t.until(cache.getEntry('k'))).toMatchObject({ value: { price: 2 }, from: 'load', tags: ['sale'] })
    expect(await t.until(cache.getOrSet('k', () => ({ price: 3 })))).toEqual({ price: 3 })
    expect(await t.until(cache.getOrSetMany(['k'], () => [{ price: 4 }]))).toEqual([{ price: 4 }])
    expect(cache.peek('k')).toBeUndefined()
    expect(await t.until(cache.get('k', { load: false }))).toEqual({ price: 1 })
    expect(await t.until(cache.getMany(['k'], { load: false }))).toEqual([{ price: 1 }])
    expect(await t.until(cache.getEntry('k', { load: false }))).toMatchObject({ value: { price: 1 } })
  })

  it('callers share no load, so that none gets the row of another tenant', async () => {
    const shop = await Shop.start(16_851, { mode })
    const read = (price: number) => shop.cache().getOrSet('k', () => shop.t.sleep(50).then(() => ({ price })))
    const together = await shop.t.until(Promise.all([read(1), read(2)]))
    expect([...together, await shop.t.until(read(3))]).toEqual([{ price: 1 }, { price: 2 }, { price: 3 }])
  })

  it('getMany makes one call of loadMany, and fails only the keys that failed', async () => {
    const batches: (readonly string[])[] = []
    const loadMany: Options['loadMany'] = keys => {
      batches.push(keys)
      return keys.map(key => (key === 'bad' ? new Error('broken') : { price: 1 }))
    }
    const shop = await Shop.start(16_852, { mode, loadMany })
    const error = await errorOf(shop.t, shop.cache().getMany(['a', 'bad', 'b']))
    expect(error).toBeInstanceOf(PartialError)
    expect((error as PartialError).values).toEqual([{ price: 1 }, undefined, { price: 1 }])
    expect(batches[0]).toEqual(['a', 'bad', 'b'])
  })

  it('invalidations go on, so the cache is current when it is on again', async () => {
    const shop = await withWrongValue(16_853)
    await shop.t.until(shop.cache().setMode(mode))
    await shop.t.until(shop.cache(1).invalidate('k'))
    await shop.t.until(shop.cache().setMode(undefined))
    expect([await shop.price('k', 0), await shop.price('k', 2)]).toEqual([2, 2])
  })

  it('a read does not wait for a primary that hangs', async () => {
    const shop = await Shop.start(16_854, { mode })
    const key = keyOf(shop.t, 2)
    shop.t.pause(2)
    const beganMs = shop.t.now
    await shop.price(key)
    expect(shop.t.now - beganMs).toBeLessThan(QUERY_MS + 5)
  })

  it('a read ends with the timeout or the signal of its caller', async () => {
    const shop = await Shop.start(16_855, { mode, load: () => new Promise(() => {}) })
    expect((await errorOf(shop.t, shop.cache().get('a', { timeout: '50ms' }))).code).toBe('ERR_MESH_TIMEOUT')
    const aborter = new AbortController()
    const reading = shop.cache().get('b', { signal: aborter.signal })
    aborter.abort(new Error('gave up'))
    expect((await errorOf(shop.t, reading)).message).toBe('gave up')
  })

  it('a cached function runs for each call', async () => {
    const { t } = await Shop.start(16_856, () => undefined)
    let calls = 0
    const next = mesh(t, 0).cached('next', (_: string) => ++calls, { ttl: '1h', mode })
    const [first, second] = [await t.until(next('k')), await t.until(next('k'))]
    expect(second).toBeGreaterThan(first)
  })
})

describe('shadow mode', () => {
  it('shows the hit ratio that the cache would have had, and lets it start warm', async () => {
    const shop = await Shop.start(16_860, { mode: 'shadow' })
    await shop.readFor(1_000, 'k', [0])
    expect(shop.cache().stats()).toMatchObject({ hitRatio: 0.9, comparisons: { ...NO_COMPARISONS, match: 9 } })
    expect(shop.cache().stats().loads.miss.value).toBeGreaterThanOrEqual(10)
    await shop.t.until(shop.cache().setMode('on'))
    shop.queries.length = 0
    await shop.readFor(300, 'k')
    expect(shop.queries).toEqual([])
  })

  it('neither delays nor fails a burst, and skips the background reads beyond their cap', async () => {
    const shop = await Shop.start(16_861, (_, own) => ({
      mode: 'shadow',
      loadConcurrency: 2,
      loadTimeout: '100ms',
      load: () => own.t.sleep(500).then(() => ({ price: 1 }))
    }))
    const reads = times(600, i => watch(shop.t, shop.cache().get(`k${i}`)))
    await shop.t.run(550)
    expect(reads.filter(({ state }) => state !== 'fulfilled')).toEqual([])
    expect(shop.comparisons().skipped).toBeGreaterThanOrEqual(600 - 512)
  })

  it('skips its background work while the process is busy', async () => {
    const shop = await Shop.start(16_862, { mode: 'shadow' })
    shop.t.useCpu(0, 0.95)
    await shop.t.run('20s')
    expect(await shop.price('k')).toBe(1)
    await shop.t.run(100)
    expect(shop.queries).toEqual(['k'])
    expect(shop.comparisons()).toEqual({ ...NO_COMPARISONS, skipped: 1 })
  })

  it('passes on the error of the loader as it is, without a backoff', async () => {
    const shop = await Shop.start(16_863, { mode: 'shadow', errorBackoff: '1m' })
    const down = new Error('down')
    shop.commit('k', down)
    expect(await errorOf(shop.t, shop.cache().get('k'))).toBe(down)
    await shop.t.run(100)
    shop.commit('k', { price: 2 })
    expect(await shop.price('k')).toBe(2)
  })

  it.each([
    ['a value that cannot be encoded', 'k', { format: () => '' }, 'value'],
    ['a key that is too long', 'k'.repeat(9_000), { price: 1 }, 'key']
  ])('returns %s, and warns that the cache could not', async (_, key, value, word) => {
    const shop = await Shop.start(16_864, { mode: 'shadow', load: () => value })
    expect(await shop.t.until(shop.cache().get(key))).toBe(value)
    await shop.t.run(100)
    expect(shop.warnings).toContainEqual({ code: 'CACHEMESH_NOT_COMPARED', message: expect.stringContaining(word) })
  })

  it('compares the value as it was loaded, although its caller changes it', async () => {
    const shop = await Shop.start(16_865, { mode: 'shadow' })
    await shop.readFor(100, 'k', [0])
    await shop.t.until(
      shop
        .cache()
        .get('k')
        .then(product => Object.assign(product, { price: 7 } satisfies Product))
    )
    await shop.t.run('6s')
    expect(shop.comparisons()).toEqual({ ...NO_COMPARISONS, match: 1 })
  })

  it('limits the values that wait for their verdict', async () => {
    const shop = await Shop.start(16_866, { mode: 'shadow' }, { size: 1 })
    const keys = times(300, i => `k${i}`)
    await shop.t.until(shop.cache().warm(keys))
    for (const key of keys) shop.commit(key, { price: 2 })
    await shop.t.until(shop.cache().getMany(keys))
    await shop.t.run('6s')
    expect(shop.comparisons()).toEqual({ ...NO_COMPARISONS, mismatch: 256, skipped: 44 })
  })
})

describe('a cache that is off', () => {
  it('keeps its loads within loadConcurrency, and stores nothing', async () => {
    let [running, mostRunning] = [0, 0]
    const shop = await Shop.start(16_870, (_, own) => ({
      mode: 'off',
      loadConcurrency: 9,
      load: key => {
        mostRunning = Math.max(mostRunning, ++running)
        return own.query(key).finally(() => running--)
      }
    }))
    await shop.t.until(Promise.all(times(90, i => shop.cache(i % 3).get(`k${i % 2}`))))
    expect(shop.queries).toHaveLength(90)
    expect(mostRunning).toBeLessThanOrEqual(9)
    expect(await shop.t.until(shop.cache().size())).toBe(0)
  })

  it('returns no stale value when its loader fails', async () => {
    const shop = await withWrongValue(16_871, { ttl: '1s', staleIfError: '1h' })
    await shop.t.until(shop.cache().setMode('off'))
    await shop.t.run('2s')
    shop.commit('k', new Error('down'))
    expect((await errorOf(shop.t, shop.cache().get('k'))).code).toBe('ERR_MESH_LOAD')
  })
})

describe('setMode', () => {
  /** The mode at the moment at which `createMesh` would resolve. */
  const modeWhenStarted = (shop: Shop, index: number) =>
    shop.t.until(new Promise(resolve => mesh(shop.t, index).on('ready', () => resolve(shop.modes([index])[0]))))

  it('has reached a newcomer without keys before its first read, although that waits for no copies', async () => {
    const shop = await Shop.start(16_879, {}, { options: weighing([1, 1, 0]) })
    await shop.t.until(shop.cache().setMode('off'))
    // The order of the messages differs from one start to the next.
    for (const _ of times(20, i => i)) {
      await shop.t.until(mesh(shop.t, 2).leave())
      shop.t.restart(2)
      expect(await modeWhenStarted(shop, 2)).toBe('off')
    }
  })

  it('has reached all members and versions when it resolves, and undefined restores the declared modes', async () => {
    const shop = await Shop.start(16_880, index => (index === 2 ? { version: 2, mode: 'shadow' } : {}))
    await shop.t.until(shop.cache().setMode('off'))
    expect(shop.modes()).toEqual(ALL('off'))
    await shop.t.until(shop.cache(1).setMode(undefined))
    expect(shop.modes()).toEqual(['on', 'on', 'shadow'])
  })

  it('outlasts a rolling deploy, but not a restart of all members', async () => {
    const shop = await Shop.start(16_881, {})
    const { t } = shop
    await t.until(shop.cache().setMode('off'))
    for (const index of [0, 1, 2]) {
      await t.until(mesh(t, index).leave())
      t.restart(index)
      expect(await modeWhenStarted(shop, index)).toBe('off')
    }
    for (const index of [0, 1, 2]) t.crash(index)
    for (const index of [0, 1, 2]) t.restart(index)
    await t.run('5s')
    expect(shop.modes()).toEqual(ALL('on'))
  })

  it('applies to a cache that is declared later', async () => {
    const shop = await Shop.start(16_882, index => (index === 0 ? {} : undefined), { options: weighing([1, 0, 1]) })
    await shop.t.until(shop.cache().setMode('off'))
    expect(
      mesh(shop.t, 1)
        .cache('products', { ttl: '1h', load: () => 1 })
        .stats().mode
    ).toBe('off')
  })

  it('works without a quorum, and the later mode wins when the split heals', async () => {
    const shop = await Shop.start(16_883, {}, { options: () => ({ minMembers: 2 }) })
    const { t } = shop
    t.cut([0, 1], [2])
    await t.run('10s')
    await t.until(shop.cache(0).setMode('shadow'))
    await t.run('2s')
    expect(mesh(t, 2).hasQuorum).toBe(false)
    await t.until(Promise.allSettled([shop.cache(2).setMode('off')]))
    expect(shop.modes()).toEqual(['shadow', 'shadow', 'off'])
    t.heal()
    await t.run('6s')
    expect(shop.modes()).toEqual(ALL('off'))
  })

  it('names a member that hangs, which gets the mode when it resumes', async () => {
    const shop = await Shop.start(16_884, {})
    shop.t.pause(2)
    const error = await errorOf(shop.t, shop.cache().setMode('off', { timeout: '500ms' }))
    expect(error).toMatchObject({ code: 'ERR_MESH_TIMEOUT', message: expect.stringContaining('have not confirmed') })
    expect(shop.modes()).toEqual(['off', 'off', 'on'])
    shop.t.resume(2)
    await shop.t.run('2s')
    expect(shop.modes()).toEqual(ALL('off'))
  })

  it('reaches a member that does not listen from another such member', async () => {
    const shop = await Shop.start(16_885, {}, { options: index => (index === 0 ? {} : { listen: false, weight: 0 }) })
    await shop.t.until(shop.cache(1).setMode('off'))
    await shop.t.run(50)
    expect(shop.modes()).toEqual(ALL('off'))
  })

  it('stays in its region', async () => {
    const options = (index: number) => ({ region: index < 2 ? 'eu' : 'us' })
    const shop = await Shop.start(16_886, {}, { size: 4, options })
    await shop.t.until(shop.cache().setMode('off'))
    await shop.t.run('2s')
    expect(shop.modes()).toEqual(['off', 'off', 'on', 'on'])
  })

  it('is refused with writeBehind, and has no effect on such a member if another one sets it', async () => {
    const shop = await Shop.start(16_887, index => (index === 0 ? { writer: () => {}, writeBehind: true } : {}))
    expect((await errorOf(shop.t, shop.cache(0).setMode('off'))).message).toContain("'on' with writeBehind")
    await shop.t.until(shop.cache(1).setMode('off'))
    expect(shop.modes()).toEqual(['on', 'off', 'off'])
  })

  it('refuses an unknown mode', async () => {
    const shop = await Shop.start(16_888, {})
    expect((await errorOf(shop.t, shop.cache().setMode('dry' as never))).code).toBe('ERR_MESH_OPTION')
  })
})
