/**
 * A hot key is read far more often than all others. Its readers keep the value near for a moment, without any option. So
 * the primary of the key serves hardly more requests than other members.
 */
import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { COUNTERS_MAX } from '../../../lib/cache/near-cache/hot-keys.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { formed, keyOf, mesh, primaryOfKey, products, times, weighing, withProducts } from '../../support/scenario.ts'

const MEMBERS = 5
/** Reads of each member in a second of virtual time. */
const READS_PER_SECOND = 250

interface ScenarioOptions {
  readonly seed: number
  readonly cache?: Partial<Omit<CacheOptions<unknown, string>, 'load' | 'loadMany' | 'keyFilter'>>
  readonly faults?: ClusterOptions['faults']
}

class Scenario {
  readonly t: Cluster
  readonly hotKey: string
  loads = 0
  /** Counts the reads of other keys. */
  #next = 0

  constructor(t: Cluster) {
    this.t = t
    this.hotKey = keyOf(t, 0)
  }

  cache(by: number) {
    return products<string>(this.t, by)
  }

  /** All members read for this long: the hot key, and 200 others for the rest of the reads. */
  async read(seconds: number, hotShare = 0.9): Promise<void> {
    const rounds = seconds * 50
    for (let round = 0; round < rounds; round++) {
      const reads = times(READS_PER_SECOND / 50, i => i).flatMap(i => {
        const isHot = ((round * 5 + i) % 10) / 10 < hotShare
        return times(MEMBERS, by => this.cache(by).get(isHot ? this.hotKey : this.#otherKey()))
      })
      await Promise.all([...reads, this.t.run(20)])
    }
  }

  async sourceFor(by: number): Promise<string | undefined> {
    return (await this.t.until(this.cache(by).getEntry(this.hotKey)))?.from
  }

  sum(counter: 'hotKeyHintsTotal' | 'invalidationsSentTotal' | 'readsNearTotal'): number {
    return this.t.meshes.reduce((sum, member) => sum + member.stats()[counter], 0)
  }

  #otherKey(): string {
    return `other ${this.#next++ % 200}`
  }
}

async function begin({ seed, cache, faults = {} }: ScenarioOptions): Promise<Scenario> {
  let scenario: Scenario | undefined
  const load = (key: string): string => {
    if (scenario !== undefined && key === scenario.hotKey) scenario.loads++
    return `v0 of ${key}`
  }
  const options = { ttl: '1h', jitter: 0, ...cache, load: load as (key: string) => unknown } as const
  const start = (member: Mesh): void => void member.cache('products', options)
  scenario = new Scenario(await formed(MEMBERS, { seed, faults, start }))
  return scenario
}

describe('a hot key', () => {
  it('gives its primary less than twice the mean requests, and is loaded once per TTL', {
    tags: ['long']
  }, async () => {
    const scenario = await begin({ seed: 9600, cache: { ttl: '10s' } })
    await scenario.read(2)
    const statsBefore = scenario.t.meshes.map(member => member.stats())
    const loadsBefore = scenario.loads
    await scenario.read(20)
    const statsAfter = scenario.t.meshes.map(member => member.stats())
    const increase = (counter: 'requestsServedTotal' | 'readsPrimaryTotal'): number[] =>
      statsAfter.map((now, i) => now[counter] - (statsBefore[i]?.[counter] as number))
    const served = increase('requestsServedTotal')
    const mean = served.reduce((sum, count) => sum + count) / MEMBERS
    expect(Math.max(...served) / mean, `served: ${served}`).toBeLessThan(2)
    expect(increase('readsPrimaryTotal').reduce((sum, count) => sum + count)).toBeGreaterThan(1_000)
    expect(scenario.loads - loadsBefore).toBe(2)
    expect(mesh(scenario.t, 0).stats().hotKeys).toBe(1)
  })

  it.each<[string, (cache: Cache<unknown>, key: string) => Promise<unknown>]>([
    ['getMany', (cache, key) => cache.getMany([key])],
    ['allowStale: false', (cache, key) => cache.get(key, { allowStale: false })]
  ])('is kept near and stays hot if all reads use %s', async (_, read) => {
    const { t, hotKey } = await begin({ seed: 9630 })
    const requestsAfter = async (seconds: number): Promise<number> => {
      for (let i = 0; i < seconds * 200; i++) await t.until(Promise.all([read(products(t, 1), hotKey), t.sleep(5)]))
      return mesh(t, 1).stats().readsPrimaryTotal
    }
    const before = await requestsAfter(2)
    // One read in 2 s renews the entry.
    expect((await requestsAfter(10)) - before).toBeLessThanOrEqual(6)
  })

  it('stays hot although near entries answer most reads, because these reads count too', {
    tags: ['long']
  }, async () => {
    const scenario = await begin({ seed: 9601 })
    const counts: number[] = []
    for (let i = 0; i < 20; i++) {
      await scenario.read(0.5)
      counts.push(mesh(scenario.t, 0).stats().hotKeys)
    }
    expect(counts.slice(2)).toEqual(times(18, () => 1))
    const [hottest] = mesh(scenario.t, 0).hotKeys()
    expect(hottest).toMatchObject({ cache: 'products', key: scenario.hotKey })
    // Only the reads of the four other members count.
    expect(hottest?.perSecond).toBeGreaterThan(READS_PER_SECOND * 0.9 * 4 * 0.7)
    expect(hottest?.perSecond).toBeLessThan(READS_PER_SECOND * 0.9 * 4 * 1.3)
    expect(hottest?.bytesPerSecond).toBeGreaterThan(hottest?.perSecond as number)
    const hotElsewhere = mesh(scenario.t, 1).hotKeys()
    expect(hotElsewhere.map(({ key }) => key)).not.toContain(scenario.hotKey)
  })

  it('cools down without reads, and then its changes cause no messages to near caches', {
    tags: ['long']
  }, async () => {
    const scenario = await begin({ seed: 9602 })
    await scenario.read(3)
    expect(scenario.sum('readsNearTotal')).toBeGreaterThan(0)
    await scenario.t.run('30s')
    expect([mesh(scenario.t, 0).stats().hotKeys, mesh(scenario.t, 0).hotKeys()]).toEqual([0, []])
    const sentBefore = scenario.sum('invalidationsSentTotal')
    for (const i of times(20, n => n)) await scenario.t.until(scenario.cache(1).set(scenario.hotKey, `v${i}`))
    await scenario.t.run('10s')
    expect(scenario.sum('invalidationsSentTotal')).toBe(sentBefore)
  })

  it('is not kept near in a cache with `near: false`', { tags: ['long'] }, async () => {
    const scenario = await begin({ seed: 9603, cache: { near: false } })
    await scenario.read(3)
    expect(scenario.sum('hotKeyHintsTotal')).toBeGreaterThan(0)
    expect(scenario.sum('readsNearTotal')).toBe(0)
    expect(await scenario.sourceFor(1)).toBe('primary')
  })
})

it('a hot key whose gossip is lost is outdated for less than 2 s, and never for the member that wrote it', {
  tags: ['long']
}, async () => {
  const scenario = await begin({ seed: 9605, faults: { gossipLoss: 1 } })
  await scenario.read(2)
  const nearBefore = scenario.sum('readsNearTotal')
  for (const round of times(8, i => i)) {
    const writer = 1 + (round % 4)
    await scenario.t.until(scenario.cache(writer).set(scenario.hotKey, `v${round}`))
    const setAtMs = scenario.t.now
    for (let old = MEMBERS; old > 0; ) {
      const values = await scenario.t.until(Promise.all(times(MEMBERS, by => scenario.cache(by).get(scenario.hotKey))))
      expect(values[writer]).toBe(`v${round}`)
      old = values.filter(value => value !== `v${round}`).length
      if (old > 0) expect(scenario.t.now - setAtMs).toBeLessThan(2_000)
      await scenario.read(0.1)
    }
    await scenario.read(0.4)
  }
  expect(scenario.sum('readsNearTotal') - nearBefore).toBeGreaterThan(1_000)
})

it('keys that are read equally often are not kept near, and cause no messages between near caches', {
  tags: ['long']
}, async () => {
  const scenario = await begin({ seed: 9610 })
  await scenario.read(4, 0)
  await scenario.t.until(scenario.cache(1).set(scenario.hotKey, 'v1'))
  expect(scenario.t.meshes.map(member => member.stats().nearEntries)).toEqual(times(MEMBERS, () => 0))
  for (const counter of ['hotKeyHintsTotal', 'invalidationsSentTotal'] as const)
    expect(scenario.sum(counter), counter).toBe(0)
})

describe('a hot value', () => {
  it('is copied for each caller and keeps its tags', { tags: ['long'] }, async () => {
    const scenario = await begin({ seed: 9620, cache: { tags: () => ['tagged'] } })
    await scenario.read(2)
    const entry = await scenario.t.until(scenario.cache(1).getEntry(scenario.hotKey))
    expect(entry).toMatchObject({ from: 'near', tags: ['tagged'], stale: false, value: `v0 of ${scenario.hotKey}` })
    const objects = await begin({ seed: 9621 })
    const value = { list: [1] }
    await objects.t.until(products<object>(objects.t, 2).set(objects.hotKey, value))
    await objects.read(2)
    expect(await objects.sourceFor(1)).toBe('near')
    const [a, b] = times(2, () => products<object>(objects.t, 1).peek(objects.hotKey))
    expect([a, Object.isFrozen(a)]).toEqual([value, false])
    expect(a).not.toBe(b)
  })

  it('causes one `hot` event, at its primary only', async () => {
    const scenario = await begin({ seed: 9631 })
    const events: [number, { readonly perSecond: number }][] = []
    for (const by of times(MEMBERS, i => i)) scenario.cache(by).on('hot', event => void events.push([by, event]))
    await scenario.read(2)
    expect(events).toEqual([
      [primaryOfKey(scenario.t, scenario.hotKey), { key: scenario.hotKey, perSecond: expect.any(Number) }]
    ])
    expect(events.every(([, { perSecond }]) => perSecond >= 100)).toBe(true)
  })
})

describe('the `hot` event, although near entries tell their reads late and all at once,', () => {
  /** The rates in the events while one member reads one key steadily. */
  async function eventsAt(readsPerSecond: number, near: 'hot' | Record<string, never>): Promise<number[]> {
    const t = await withProducts(2, 9632, { near, load: () => 'row' }, { options: weighing([1, 0]) })
    const rates: number[] = []
    products(t, 0).on('hot', ({ perSecond }) => void rates.push(perSecond))
    for (let i = 0; i < 8 * readsPerSecond; i++)
      await Promise.all([products(t, 1).get('k'), t.run(1_000 / readsPerSecond)])
    return rates
  }

  it('comes once, and not with a rate above the real one', async () => {
    expect(await eventsAt(200, 'hot')).toEqual([100])
  })

  it('does not come for a key that is read too seldom', async () => {
    expect(await eventsAt(40, {})).toEqual([])
  })
})

it.each([
  ['its primary sets', (t: Cluster) => products(t, 0).set('k', 'new')],
  ['its reader sets', (t: Cluster) => products(t, 1).set('k', 'new')],
  ['its primary deletes', (t: Cluster) => products(t, 0).delete('k')]
])('a hot key shows its real rate and stays hot, although %s it five times a second', async (_, write) => {
  const t = await withProducts(2, 9634, { load: () => 'row' }, { options: weighing([1, 0]) })
  let events = 0
  products(t, 0).on('hot', () => void events++)
  for (let i = 0; i < 8 * READS_PER_SECOND; i++) {
    if (i % (READS_PER_SECOND / 5) === 0) await t.until<unknown>(write(t))
    await Promise.all([products(t, 1).get('k'), t.run(1_000 / READS_PER_SECOND)])
  }
  expect(mesh(t, 0).hotKeys()[0]?.perSecond).toBeGreaterThan(READS_PER_SECOND * 0.7)
  expect(mesh(t, 0).hotKeys()[0]?.perSecond).toBeLessThan(READS_PER_SECOND * 1.3)
  expect(events).toBe(1)
})

it('a key that is read through a near cache gets a counter, although other keys have all of them', async () => {
  const t = await withProducts(2, 9633, { near: {}, load: () => 'row' }, { options: weighing([1, 0]) })
  const others = times(2 * COUNTERS_MAX, i => `other ${i}`)
  const read = async (keys: readonly string[], seconds: number): Promise<void> => {
    for (let i = 0; i < seconds * 20; i++) await Promise.all([...keys.map(key => products(t, 1).get(key)), t.run(50)])
  }
  await read(others, 3)
  await read([...others, ...times(50, () => 'star')], 5)
  expect(mesh(t, 0).hotKeys()[0]?.key).toBe('star')
})
