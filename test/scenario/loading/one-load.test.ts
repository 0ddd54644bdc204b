import { describe, expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, keyOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

/** Starts members whose loader takes 50 ms and counts its calls. */
async function startMesh(seed: number): Promise<{ t: Cluster; calls: () => number }> {
  let calls = 0
  const t: Cluster = await withProducts(3, seed, {
    load: async (id: string) => {
      calls++
      await t.sleep('50ms')
      return `row ${id}`
    }
  })
  return { t, calls: () => calls }
}

describe('single flight', () => {
  it('serves 3,000 callers in all members with one call of the loader, and later ones with none', async () => {
    const { t, calls } = await startMesh(1)
    const reads = t.meshes.flatMap(member => times(1_000, () => member.cache<string>('products').get('cold')))
    expect(new Set(await t.until(Promise.all(reads)))).toEqual(new Set(['row cold']))
    for (const index of [0, 1, 2]) expect(await t.until(products(t, index).get('cold'))).toBe('row cold')
    expect(calls()).toBe(1)
  })

  it('includes callers that come while the load runs, whichever member is primary', async () => {
    const { t, calls } = await startMesh(2)
    for (const primary of [0, 1, 2]) {
      const key = keyOf(t, primary)
      const reads = times(60, i => t.sleep(i).then(() => products(t, i % 3).get(key)))
      await t.until(Promise.all(reads))
    }
    expect(calls()).toBe(3)
  })

  it('runs the function of one caller for 3,000 getOrSet calls in all members', async () => {
    const t = await withProducts(3, 3)
    const loadedBy: number[] = []
    const load = (index: number) => async () => {
      loadedBy.push(index)
      await t.sleep('50ms')
      return 'loaded'
    }
    const reads = times(3_000, i => products<string>(t, i % 3).getOrSet('cold', load(i % 3)))
    expect(new Set(await t.until(Promise.all(reads)))).toEqual(new Set(['loaded']))
    expect(loadedBy).toHaveLength(1)
  })

  it('lets get and getOrSet share one load', async () => {
    const { t, calls } = await startMesh(4)
    const key = keyOf(t, 0)
    const withOwnFunction = products<string>(t, 1).getOrSet(key, async () => {
      await t.sleep('50ms')
      return 'of the caller'
    })
    await t.run('10ms')
    const withLoader = products<string>(t, 2).get(key)
    expect(await t.until(Promise.all([withOwnFunction, withLoader]))).toEqual(['of the caller', 'of the caller'])
    expect(calls()).toBe(0)
  })

  it('runs the loader of the caller if the primary has not declared the cache', async () => {
    const loadedBy: number[] = []
    const t = await formed(3, {
      seed: 8,
      start: (member, index) => {
        if (index === 0) return
        member.cache('products', {
          ttl: '1h',
          load: (id: string) => {
            loadedBy.push(index)
            return `row ${id}`
          }
        })
      }
    })
    const key = keyOf(t, 0)
    expect(await t.until(products(t, 1).get(key))).toBe(`row ${key}`)
    await t.run('1s')
    expect(await t.until(products(t, 2).get(key))).toBe(`row ${key}`)
    expect(await t.until(products(t, 0).get(key))).toBe(`row ${key}`)
    expect(loadedBy).toEqual([1])
    expect(mesh(t, 0).stats().records).toBe(1)
  })

  it('serves 400 callers in all members with one call if a long load runs under a lease', {
    tags: ['long']
  }, async () => {
    let calls = 0
    const load = (): Promise<number> => {
      calls++
      return t.sleep('8s').then(() => 7)
    }
    const t = await withProducts(4, 9)
    const key = keyOf(t, 3)
    const readLater = (i: number) => t.sleep(i / 10).then(() => products<number>(t, i % 4).getOrSet(key, load))
    const watched = times(400, i => watch(t, readLater(i)))
    await t.run('9s')
    expect(watched.map(({ value }) => value)).toEqual(times(400, () => 7))
    expect(calls).toBe(1)
  })
})
