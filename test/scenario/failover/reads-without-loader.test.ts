/**
 * Reads of caches without a loader. A value on a reachable member is found, also right after a crash or a stall. Such a
 * read waits as long as a write.
 */
import { describe, expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { formed, keyOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

const KEYS = times(60, i => `key-${i}`)

async function startFilled(seed: number, size: number): Promise<Cluster> {
  const t = await formed(size, { seed, start: member => member.cache('carts', { ttl: '1h', backups: 1 }) })
  await t.until(Promise.all(KEYS.map(key => mesh(t, 0).cache<string>('carts').set(key, `cart ${key}`))))
  await t.run('1s')
  return t
}

describe('a stored value', () => {
  it('is found right after a crash that the next primary has not noticed', { tags: ['long'] }, async () => {
    for (const seed of [704, 705]) {
      const t = await startFilled(seed, 4)
      // Member 1 does not learn that its link has closed, as if the last packet was lost.
      t.cut([0], [1])
      t.crash(0)
      const reads = []
      for (const _ of times(50, i => i)) {
        for (const by of [2, 3]) reads.push(...KEYS.map(key => watch(t, mesh(t, by).cache<string>('carts').get(key))))
        await t.run(25)
      }
      await t.run('6s')
      expect(reads.filter(({ value }) => value === undefined).map(({ error }) => String(error))).toEqual([])
    }
  })

  it('is found by get and getMany alike, if it has no backup and its primary pauses for 2.3 s', async () => {
    const t = await withProducts(3, 706, { backups: 0 })
    const key = keyOf(t, 0)
    await t.until(products(t, 1).set(key, 1))
    t.pause(0)
    const reads = Promise.all([products(t, 1).get(key), products(t, 1).getMany([key])])
    void t.sleep('2300ms').then(() => t.resume(0))
    expect(await t.until(reads)).toEqual([1, [1]])
  })

  it('is found by a member that stalled for ten seconds and has no links yet', async () => {
    const t = await startFilled(664, 4)
    t.pause(0)
    await t.run('10s')
    t.cut([0], [1, 2, 3])
    t.resume(0)
    const reads = KEYS.map(key => watch(t, mesh(t, 0).cache<string>('carts').get(key)))
    await t.run('900ms')
    t.heal()
    await t.run('6s')
    expect(reads.filter(({ value }) => value === undefined).map(({ error }) => String(error))).toEqual([])
  })

  it('is found at a backup that is not in sync, if the new primary falls silent too', async () => {
    const t = await withProducts(5, 707, { backups: 2 }, { options: { requestTimeout: '500ms' } })
    const products = mesh(t, 4).cache<string>('products')
    await t.until(products.setMany(KEYS.map(key => [key, 'lamp'] as const)))
    await t.run('1s')
    t.crash(0)
    while (mesh(t, 1).members.length === 5) await t.run(10)
    await t.run('100ms')
    t.pause(1)
    const reads = KEYS.map(key => watch(t, products.get(key)))
    await t.run('2s')
    expect(reads.filter(({ value }) => value !== 'lamp').map(({ error }) => String(error))).toEqual([])
  })

  it('is found at its backup, even if the link to it is lost for a moment', async () => {
    const t = await withProducts(4, 706, { backups: 1 }, { faults: { delayMsMin: 10, delayMsMax: 10 } })
    const primary = 0
    const backup = 1
    const reader = 2
    const [key] = keysHeldBy(t, 1, primary, backup) as [string]
    const products = mesh(t, reader).cache<string>('products')
    await t.until(products.set(key, 'lamp', { backupAcks: 1 }))
    t.cut([primary], [reader])
    t.disconnect(primary, reader)
    await t.run('30ms')
    const read = watch(t, products.get(key))
    await t.run('5ms')
    t.disconnect(reader, backup)
    await t.run('2s')
    expect(read.value).toBe('lamp')
  })
})
