/** A process whose loader is broken, beside healthy ones (loads.md F12, and `backoff.ts`). */
import { describe, expect, it } from 'vitest'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, formed, keyOf, keysOf, mesh, products, times, watch } from '../../support/scenario.ts'

const HEALTHY = [0, 1, 2]
const RELEASED = 3
const LOAD_MS = 20

const DEFECTS = {
  throws: () => Promise.reject(new Error('column "colour" does not exist')),
  hangs: () => new Promise(() => {}),
  'returns wrong values': () => Promise.resolve('wrong'),
  'returns a class instance': () => Promise.resolve(new (class Row {})())
}
type Defect = keyof typeof DEFECTS

interface Shop {
  readonly t: Cluster
  /** The member of each call of the loader. */
  readonly calls: number[]
  readonly defects: Map<number, Defect>
}

async function startShop(seed: number, options: Partial<CacheOptions<unknown, string>> = {}): Promise<Shop> {
  const calls: number[] = []
  const defects = new Map<number, Defect>()
  const t: Cluster = await formed(4, {
    seed,
    start: (member, index) => {
      const load = async (id: string): Promise<unknown> => {
        calls.push(index)
        await t.sleep(LOAD_MS)
        const defect = defects.get(index)
        return defect === undefined ? `row ${id}` : DEFECTS[defect]()
      }
      member.cache('products', { ttl: '1h', loadTimeout: '2s', load, ...options } as never)
    }
  })
  return { t, calls, defects }
}

/** Each of these members loads one of its own keys. */
async function serveTraffic({ t, calls }: Shop, members: readonly number[]): Promise<void> {
  for (const index of members) await t.until(products(t, index).get(keysOf(t, index, 100).at(-1) as string))
  calls.length = 0
}

function readEverywhere(t: Cluster, key: string): Promise<unknown[]> {
  return t.until(Promise.all(HEALTHY.map(index => products(t, index).get(key))))
}

describe.each(Object.keys(DEFECTS) as Defect[])('beside a process without traffic whose loader %s', defect => {
  it('each missing key is loaded once, by a healthy process', async () => {
    const { t, calls, defects } = await startShop(12_301)
    defects.set(RELEASED, defect)
    const keys = keysOf(t, RELEASED, 10)
    for (const key of keys) expect(await readEverywhere(t, key)).toEqual(times(3, () => `row ${key}`))
    expect(calls).toHaveLength(keys.length)
    expect(calls).not.toContain(RELEASED)
  })

  it('a stale value is refreshed by a healthy process', async () => {
    const { t, calls, defects } = await startShop(12_302, { ttl: '1s', staleWhileRevalidate: '1h' })
    defects.set(RELEASED, defect)
    const key = keyOf(t, RELEASED)
    await readEverywhere(t, key)
    await t.run('2s')
    await readEverywhere(t, key)
    await t.run('200ms')
    expect(await t.until(products(t, 0).getEntry(key))).toMatchObject({ value: `row ${key}`, stale: false })
    expect(calls).toHaveLength(2)
    expect(calls).not.toContain(RELEASED)
  })

  it('that process does not load as the next primary either', async () => {
    const shop = await startShop(12_303)
    const { t, calls, defects } = shop
    defects.set(RELEASED, defect)
    await serveTraffic(shop, HEALTHY)
    const keys = keysOf(t, 2, 20)
    t.crash(2)
    const values = await t.until(Promise.all(keys.map(key => products(t, 0).get(key))))
    expect(values).toEqual(keys.map(key => `row ${key}`))
    expect(calls).not.toContain(RELEASED)
  })
})

describe('a primary loads for other members', () => {
  it.each<[string, () => unknown]>([
    ['an expected error', () => Promise.reject(Object.assign(new Error('no such row'), { status: 404 }))],
    ['a missing row', () => undefined]
  ])('not after %s, which a wrong URL gives for every key', async (_, broken) => {
    const shop = await startShop(12_318)
    const { t, calls } = shop
    mesh(t, RELEASED).cache('products', { ttl: '1h', loadTimeout: '2s', load: broken })
    const [probed, key] = keysOf(t, RELEASED, 2) as [string, string]
    await t.until(Promise.allSettled([products(t, RELEASED).get(probed)]))
    expect(await readEverywhere(t, key)).toEqual(times(3, () => `row ${key}`))
    expect(calls).toHaveLength(1)
  })

  it('once its loader has succeeded in its process', async () => {
    const shop = await startShop(12_304)
    const { t, calls } = shop
    await serveTraffic(shop, [RELEASED])
    await readEverywhere(t, keyOf(t, RELEASED))
    expect(calls).toEqual([RELEASED])
  })

  it('but not after a `getOrSet`, whose loader is another function', async () => {
    const { t, calls } = await startShop(12_305)
    const [own, other] = keysOf(t, RELEASED, 2) as [string, string]
    await t.until(products(t, RELEASED).getOrSet(own, () => 'mine'))
    await t.until(products(t, 0).get(other))
    expect(calls).toEqual([0])
  })

  it.each(['throws', 'hangs', 'returns a class instance'] as const)(
    'until its loader %s: one waiting caller then loads for all',
    async defect => {
      const shop = await startShop(12_306)
      const { t, calls, defects } = shop
      await serveTraffic(shop, [RELEASED])
      defects.set(RELEASED, defect)
      for (const key of keysOf(t, RELEASED, 3))
        expect(await readEverywhere(t, key)).toEqual(times(3, () => `row ${key}`))
      expect(calls.map(index => index === RELEASED)).toEqual([true, false, false, false])
    }
  )

  it('until its callers have given up on a loader that hangs', async () => {
    const shop = await startShop(12_307)
    const { t, defects } = shop
    await serveTraffic(shop, [RELEASED])
    defects.set(RELEASED, 'hangs')
    const [first, second] = keysOf(t, RELEASED, 2) as [string, string]
    await errorOf(t, products(t, 0).get(first, { timeout: '500ms' }))
    await t.run('50ms')
    expect(await t.until(products(t, 0).get(second, { timeout: '500ms' }))).toBe(`row ${second}`)
  })

  it('again when its loader has recovered', async () => {
    const shop = await startShop(12_308)
    const { t, calls, defects } = shop
    const [failing, later] = keysOf(t, RELEASED, 2) as [string, string]
    defects.set(RELEASED, 'throws')
    await errorOf(t, products(t, RELEASED).get(failing))
    defects.clear()
    await serveTraffic(shop, [RELEASED])
    await t.until(products(t, 0).get(later))
    expect(calls).toEqual([RELEASED])
  })
})

describe.each([
  ['its own key', RELEASED],
  ['the key of a primary that has not loaded yet', 2]
])('a broken process that reads %s', (_, primary) => {
  it('fails only its own callers, while those of others wait for the same load', async () => {
    const { t, defects } = await startShop(12_309)
    defects.set(RELEASED, 'throws')
    const key = keyOf(t, primary)
    const own = watch(t, products(t, RELEASED).get(key))
    await t.run(LOAD_MS / 2)
    expect(await readEverywhere(t, key)).toEqual(times(3, () => `row ${key}`))
    expect(own.error).toMatchObject({ code: 'ERR_MESH_LOAD', member: mesh(t, RELEASED).id })
  })

  it('puts the key into backoff only for itself', async () => {
    const { t, defects } = await startShop(12_310, { errorBackoff: '5s' })
    defects.set(RELEASED, 'throws')
    const key = keyOf(t, primary)
    await errorOf(t, products(t, RELEASED).get(key))
    expect(await errorOf(t, products(t, RELEASED).get(key))).toMatchObject({ code: 'ERR_MESH_BACKOFF' })
    expect(await t.until(products(t, 0).get(key))).toBe(`row ${key}`)
  })
})

describe('while the origin fails for everybody', () => {
  async function startOutage(seed: number, options: Partial<CacheOptions<unknown, string>>): Promise<Shop> {
    const shop = await startShop(seed, options)
    const members = [...HEALTHY, RELEASED]
    await serveTraffic(shop, members)
    for (const index of members) shop.defects.set(index, 'throws')
    return shop
  }

  it.each([0, '1s'] as const)('a key gets two attempts for all callers, with errorBackoff %s', async errorBackoff => {
    const { t, calls } = await startOutage(12_311, { errorBackoff })
    const reads = HEALTHY.map(index => watch(t, products(t, index).get(keyOf(t, RELEASED))))
    await t.run('500ms')
    expect(reads.map(({ state }) => state)).toEqual(times(3, () => 'rejected'))
    expect(calls).toHaveLength(2)
  })

  it('the errors name the member whose loader failed last', async () => {
    const { t, calls } = await startOutage(12_312, { errorBackoff: '1s' })
    const key = keyOf(t, RELEASED)
    const errors = await Promise.all(HEALTHY.map(index => errorOf(t, products(t, index).get(key))))
    const failedAt = calls.at(-1) as number
    const { id, name } = mesh(t, 0).members.find(member => member.id === mesh(t, failedAt).id) ?? {}
    for (const [index, error] of errors.entries()) {
      const where = index === failedAt ? '' : ` in member ${name}`
      const message = `The loader of cache 'products' failed for key '${key}'${where}: column "colour" does not exist`
      expect(error).toMatchObject({ code: 'ERR_MESH_LOAD', member: id, message })
    }
    expect(await errorOf(t, products(t, RELEASED).get(key))).toMatchObject({ code: 'ERR_MESH_BACKOFF', member: id })
  })

  it('each backoff allows two attempts, however many members read', { tags: ['long'] }, async () => {
    const { t, calls } = await startOutage(12_313, { errorBackoff: '5s' })
    const key = keyOf(t, RELEASED)
    const untilMs = t.now + 19_000
    while (t.now < untilMs) {
      for (const index of [RELEASED, ...HEALTHY]) await errorOf(t, products(t, index).get(key))
      await t.run('100ms')
    }
    expect(calls).toHaveLength(2 * 4)
  })

  it('a caller that accepts a stale value gets it without a second attempt', async () => {
    const shop = await startShop(12_314, { ttl: '1s', staleIfError: '1h', errorBackoff: '5s' })
    const { t, calls, defects } = shop
    const key = keyOf(t, RELEASED)
    await t.until(products(t, RELEASED).get(key))
    await t.run('2s')
    for (const index of [...HEALTHY, RELEASED]) defects.set(index, 'throws')
    for (const _ of [1, 2]) expect(await readEverywhere(t, key)).toEqual(times(3, () => `row ${key}`))
    expect(calls).toEqual([RELEASED, RELEASED])
  })

  it('the circuit breaker opens after as many failures as it was given', async () => {
    const { t, calls } = await startOutage(12_315, { breaker: { failures: 6, openFor: '30s' } })
    for (const key of keysOf(t, RELEASED, 20)) await errorOf(t, products(t, 0).get(key))
    expect(calls).toHaveLength(6)
  })
})
