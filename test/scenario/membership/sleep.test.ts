/**
 * Long runs of a calm mesh. Its members sleep while nothing happens, and an application must not notice that: each scenario
 * is the same as if they had been awake.
 */
import { describe, expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, mesh, primaryOfKey } from '../../support/scenario.ts'

const HOUR_MS = 3_600_000

/** The world itself lets nobody sleep, and takes a second of CPU time for each member. */
const WAYS = {
  asleep: { tags: [], pass: (t: Cluster, ms: number) => t.run(ms) },
  awake: { tags: ['long'], pass: (t: Cluster, ms: number) => t.world.run(ms) }
}

describe.each(['asleep', 'awake'] as const)('an hour of a calm mesh, %s', way => {
  const { tags, pass } = WAYS[way]

  it('lets values expire at their time, and loads them again', { tags }, async () => {
    let loads = 0
    const start = (member: ReturnType<typeof mesh>) =>
      void member.cache('products', { ttl: '20m', jitter: 0, load: () => ++loads })
    const t = await formed(3, { seed: 8300, start })
    const beganMs = t.now
    const products = mesh(t, primaryOfKey(t, 'lamp')).cache<number>('products')
    const expired: number[] = []
    products.on('evict', () => void expired.push(t.now - beganMs))
    expect(await t.until(products.get('lamp'))).toBe(1)
    await pass(t, 19 * 60_000)
    expect(await t.until(products.get('lamp'))).toBe(1)
    await pass(t, HOUR_MS)
    expect(Math.round((expired[0] as number) / 10_000)).toBe(120)
    expect(await t.until(products.get('lamp'))).toBe(2)
    expect(t.now - beganMs).toBeCloseTo(19 * 60_000 + HOUR_MS, -3)
  })

  it('notices a crash within seconds, and takes nobody else for dead', { tags }, async () => {
    const t = await formed(3, { seed: 8301, start: member => void member.cache('plain', { ttl: 'forever' }) })
    await t.until(mesh(t, 0).cache('plain').set('k', 'v'))
    const beganMs = t.now
    const left: [string, number][] = []
    mesh(t, 1).on('leave', ({ id }) => void left.push([id, Math.floor((t.now - beganMs) / 60_000)]))
    void t.sleep('30m').then(() => t.crash(0))
    await pass(t, HOUR_MS)
    expect(left).toEqual([[mesh(t, 0).id, 30]])
    expect(await t.until(mesh(t, 2).cache('plain').get('k'))).toBe('v')
    expect([mesh(t, 1).stats().deathsRefutedTotal, mesh(t, 1).health().ready.ok]).toEqual([0, true])
  })

  it('writes to the origin after the delay that the cache asks for', { tags }, async () => {
    const stored: number[] = []
    const t: Cluster = await formed(2, {
      seed: 8302,
      start: member =>
        void member.cache('plain', {
          ttl: '1h',
          writer: () => void stored.push(Math.round((t.now - beganMs) / 60_000)),
          writeBehind: { delay: '10m' }
        })
    })
    const beganMs = t.now
    await t.until(mesh(t, 0).cache('plain').set('k', 1))
    await pass(t, HOUR_MS)
    expect(stored).toEqual([10])
  })

  it(`takes ${way === 'asleep' ? 'few' : 'very many'} steps`, { tags }, async () => {
    const t = await formed(3, { seed: 8303 })
    const { steps } = t.world
    await pass(t, HOUR_MS)
    expect(t.world.steps - steps < 5_000).toBe(way === 'asleep')
  })
})
