/** What `verify` and shadow mode find, and what raises no alarm. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { existsSync, readFileSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { mesh, times, weighing } from '../../support/scenario.ts'
import { NO_COMPARISONS, type Options, Shop } from './shop.ts'

const WAYS: [string, Options][] = [
  ['shadow mode', { mode: 'shadow' }],
  ['verify', { verify: { rate: 5 } }]
]
/** The default `grace`, and time for a hundred reads, each of which may be sampled by chance. */
const ALARM_MS = 15_000
const IN_PRICE = expect.objectContaining({ key: 'k', paths: ['price'] })

describe.each(WAYS)('%s finds', (_, way) => {
  it('a change without an invalidation', async () => {
    const shop = await Shop.start(16_820, way)
    await shop.readFor(1_000, 'k')
    shop.commit('k', { price: 2 })
    await shop.readFor(ALARM_MS, 'k')
    expect(shop.mismatches).toContainEqual(IN_PRICE)
  })

  it('an invalidation before the commit', async () => {
    const shop = await Shop.start(16_821, way)
    await shop.t.until(shop.cache().invalidate('k'))
    await shop.readFor(100, 'k')
    shop.commit('k', { price: 2 })
    await shop.readFor(ALARM_MS, 'k')
    expect(shop.mismatches).toContainEqual(IN_PRICE)
  })

  it.each([
    ['a lagging replica', {}, true],
    ['nothing if holdOff covers the lag', { holdOff: '1s' }, false]
  ] as const)('%s', async (_, options, isFound) => {
    const shop = await Shop.start(16_822, { ...way, ...options })
    shop.lagMs = 500
    shop.commit('k', { price: 2 })
    await shop.t.until(shop.cache().invalidate('k'))
    await shop.readFor(ALARM_MS, 'k')
    expect(shop.mismatches.length > 0).toBe(isFound)
  })

  it('a key without the tenant, in the async context of the caller', async () => {
    const shop = await Shop.start(16_823, { ...way, load: undefined })
    const tenant = new AsyncLocalStorage<number>()
    const read = (id: number) =>
      tenant.run(id, () => shop.cache().getOrSet('k', () => ({ price: tenant.getStore() ?? 0 })))
    await shop.t.until(read(1))
    await shop.t.run(100)
    const seenBy = async (id: number) => {
      for (const _ of times(ALARM_MS / 100, i => i)) await shop.t.until(read(id)).then(() => shop.t.run(100))
      return shop.mismatches
    }
    expect(await seenBy(1)).toEqual([])
    expect(await seenBy(2)).toContainEqual(IN_PRICE)
  })

  it.each([
    ['a deleted row', { price: 1 }, null],
    ['a row that now throws an expected error', { price: 1 }, Object.assign(new Error('gone'), { status: 404 })],
    ['a new row', null, { price: 1 }]
  ])('%s', async (_, before, after) => {
    const shop = await Shop.start(16_824, { ...way, negativeTtl: '1h' })
    shop.commit('k', before)
    await shop.readFor(300, 'k')
    shop.commit('k', after)
    await shop.readFor(ALARM_MS, 'k')
    expect(shop.mismatches[0]).toMatchObject({ paths: [''] })
    expect(shop.warnings[0]?.message).toContain('as a whole')
  })

  it('a wrong value among the keys of getMany, with loadMany', async () => {
    const shop = await Shop.start(16_825, (_, own) => ({
      ...way,
      loadMany: keys => Promise.all(keys.map(key => own.query(key)))
    }))
    await shop.price('k')
    await shop.t.run(100)
    shop.commit('k', { price: 2 })
    for (const _ of times(400, i => i)) await shop.t.until(shop.cache().getMany(['a', 'k'])).then(() => shop.t.run(30))
    expect(new Set(shop.mismatches.map(({ key }) => key))).toEqual(new Set(['k']))
  })

  it.each([
    ['by its arguments', {}, ['k']],
    ['with a key', { key: (id: string) => id }, 'k']
  ])('a wrong result of a function that is cached %s', async (_, options, key) => {
    const shop = await Shop.start(16_826, () => undefined)
    const product = mesh(shop.t, 0).cached('product', (id: string) => shop.query(id), {
      ttl: '1h',
      ...way,
      ...options
    } as never)
    const found: unknown[] = []
    product.cache.on('mismatch', mismatch => void found.push(mismatch.key))
    await shop.t.until(product('k'))
    await shop.t.run(100)
    shop.commit('k', { price: 2 })
    for (const _ of times(ALARM_MS / 100, i => i)) await shop.t.until(product('k')).then(() => shop.t.run(100))
    expect(found).toContainEqual(key)
  })

  it('a wrong value in a member without keys, such as an application with a thread', async () => {
    const shop = await Shop.start(16_827, index => (index === 0 ? way : undefined), { options: weighing([0, 1, 1]) })
    await shop.readFor(300, 'k', [0])
    shop.commit('k', { price: 2 })
    await shop.readFor(ALARM_MS, 'k', [0])
    expect(shop.mismatches).toContainEqual(IN_PRICE)
  })
})

describe.each(WAYS)('%s raises no alarm', (_, way) => {
  /** The price changes each second, and each invalidation follows its commit after 300 ms. */
  async function keepWriting(shop: Shop, readers?: number[]): Promise<void> {
    for (const price of times(8, i => i + 2)) {
      shop.commit('k', { price })
      await shop.readFor(300, 'k', readers)
      await shop.t.until(shop.cache().invalidate('k'))
      await shop.readFor(700, 'k', readers)
    }
    await shop.t.run('6s')
    expect(shop.mismatches).toEqual([])
    expect(shop.comparisons().superseded).toBeGreaterThan(0)
  }

  it('for writes in flight', async () => {
    await keepWriting(await Shop.start(16_830, way))
  })

  it('for writes in another region', async () => {
    const options = (index: number) => ({ region: index < 2 ? 'eu' : 'us' })
    await keepWriting(await Shop.start(16_831, way, { size: 4, options, faults: { betweenRegionsMs: 80 } }), [2, 3])
  })

  it('for two versions whose values have other shapes', async () => {
    const renamed = (own: Shop) => async (key: string) => ({ row: await own.query(key) })
    await keepWriting(
      await Shop.start(16_832, (index, own) => (index === 0 ? way : { ...way, version: 2, load: renamed(own) }))
    )
  })

  it('in a split with a quorum', async () => {
    const shop = await Shop.start(16_833, way, { options: () => ({ minMembers: 2 }) })
    await shop.readFor(500, 'k')
    shop.t.cut([0, 1], [2])
    await shop.t.run('6s')
    await keepWriting(shop)
  })

  it('for a timestamp, which does not hide a wrong field beside it', async () => {
    const shop = await Shop.start(16_834, (_, own) => ({
      ...way,
      load: async key => ({ ...((await own.query(key)) as object), loadedAt: new Date(own.t.now) })
    }))
    await shop.readFor(ALARM_MS, 'k')
    expect(shop.comparisons()).toMatchObject({ mismatch: 0, unstable: expect.toSatisfy(count => count > 0) })
    shop.commit('k', { price: 2 })
    await shop.readFor(2 * ALARM_MS, 'k')
    expect(shop.mismatches[0]).toEqual(IN_PRICE)
  })

  it('for an ignored path', async () => {
    const shop = await Shop.start(16_835, { ...way, verify: { rate: 5, ignore: ['price'] } })
    await shop.readFor(300, 'k')
    shop.commit('k', { price: 2 })
    await shop.readFor(ALARM_MS, 'k')
    expect(shop.comparisons()).toEqual({ ...NO_COMPARISONS, match: expect.toSatisfy(count => count > 0) })
  })

  it('for a stale value that a stale window allows', async () => {
    const shop = await Shop.start(16_836, { ...way, ttl: '1s', staleWhileRevalidate: '1h', holdOff: '1m' })
    await shop.readFor(300, 'k')
    shop.commit('k', { price: 2 })
    await shop.t.until(shop.cache().invalidate('k', { soft: true }))
    await shop.readFor(ALARM_MS, 'k')
    expect((await shop.t.until(shop.cache().getEntry('k', { load: false })))?.value).toEqual({ price: 1 })
    expect(shop.mismatches).toEqual([])
  })

  it('for a placeholder that its loader does not want cached', async () => {
    let isDegraded = false
    const load: Options['load'] = (_, context) => {
      if (isDegraded) context.store(false)
      return { price: isDegraded ? 0 : 1 }
    }
    const shop = await Shop.start(16_837, { ...way, load })
    await shop.readFor(300, 'k')
    isDegraded = true
    await shop.readFor(ALARM_MS, 'k')
    expect(shop.comparisons()).toMatchObject({ mismatch: 0, skipped: expect.toSatisfy(count => count > 0) })
  })

  it('while the database is down', async () => {
    const shop = await Shop.start(16_838, way)
    await shop.readFor(300, 'k')
    shop.commit('k', new Error('down'))
    await shop.readFor(ALARM_MS, 'k')
    expect(shop.comparisons()).toMatchObject({ mismatch: 0, skipped: expect.toSatisfy(count => count > 0) })
  })
})

describe('a mismatch', () => {
  async function found(): Promise<Shop> {
    const shop = await Shop.start(16_840, { mode: 'shadow' })
    shop.commit('k', { price: 4_711, buyers: { 'ada@example.com': 1 } })
    await shop.price('k')
    await shop.t.run('1m')
    shop.commit('k', { price: 4_712, buyers: {} })
    await shop.t.until(Promise.all(times(3, () => shop.cache().get('k'))))
    await shop.t.run('6s')
    return shop
  }

  it('is reported once for all reads of one version, with its age', async () => {
    const shop = await found()
    expect(shop.mismatches).toEqual([{ key: 'k', ageMs: expect.closeTo(65_000, -3), paths: ['price', 'buyers.*'] }])
    expect(shop.comparisons()).toEqual({ ...NO_COMPARISONS, mismatch: 3 })
  })

  it('is logged without any value, and with a link to a section that exists', async () => {
    const [{ code, message } = { code: '', message: '' }] = (await found()).warnings
    expect(code).toBe('CACHEMESH_MISMATCH')
    expect(message).toMatch(/^wrong value for 'k' in cache 'products': it is 65 s old, .* in price, buyers\.\* for/)
    expect(message).not.toMatch(/471|ada/)
    const [, page = '', anchor = ''] = /node_modules\/cachemesh\/(\S+)#(\S+)$/.exec(message) ?? []
    expect(existsSync(page)).toBe(true)
    expect(readFileSync(page, 'utf8').toLowerCase()).toContain(`\n## ${anchor.replaceAll('-', ' ')}\n`)
  })
})

describe('verify', () => {
  it.each([1, 3])('spends its rate once for the whole mesh of %i, second loads included', async size => {
    const options = (_: number, own: Shop): Options => ({
      verify: true,
      load: async key => [await own.query(key), own.t.now]
    })
    const shop = await Shop.start(16_841, options, { size })
    for (const i of times(3_000, i => i)) {
      for (const index of shop.t.meshes.keys()) void shop.cache(index).get(`k${i % 20}`)
      await shop.t.run(10)
    }
    const samples = shop.queries.length - 20
    expect(samples).toBeGreaterThan(20)
    expect(samples).toBeLessThanOrEqual(30 + 3 * size)
  })

  it('does not call the loader for reads that have opted out of it', async () => {
    const shop = await Shop.start(16_842, { verify: { rate: 1_000 } })
    await shop.price('k')
    for (const _ of times(100, i => i)) await shop.t.until(shop.cache().get('k', { load: false }))
    await shop.t.run(100)
    expect(shop.queries.length).toBeLessThanOrEqual(2)
  })

  it.each([
    [{ verify: 'yes' }, /verify of cache 'products' to be true, false or \{ rate, grace, ignore \}, got/],
    [{ verify: { rate: -1 } }, /rate .* a number from 0/],
    [{ verify: { grace: 0 } }, /grace/],
    [{ verify: { ignore: 'price' } }, /ignore .* a list of paths/],
    [{ verify: true, writer: () => {}, writeBehind: true }, /false with writeBehind/],
    [{ mode: 'dry' }, /'on', 'shadow' or 'off', got/],
    [{ mode: 'shadow', writer: () => {}, writeBehind: true }, /'on' with writeBehind/]
  ])('refuses %j', async (options, message) => {
    const { t } = await Shop.start(16_843, () => undefined, { size: 1 })
    expect(() => mesh(t, 0).cache('products', { ttl: '1h', ...options } as never)).toThrow(message)
  })
})
