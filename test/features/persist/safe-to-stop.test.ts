/** The files count as a copy only while no other member would go on without them (`safeToStop` with `persist`). */
import { expect, it } from 'vitest'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { mesh, products, times, withProducts } from '../../support/scenario.ts'

const KEYS = times(400, i => `key ${i}`)

/** The values take seconds to move. */
async function filled(size: number, seed: number): Promise<Cluster> {
  const options = { persist: 'cache', transferRate: '1mb' } as const
  const t = await withProducts(size, seed, { backups: 1 }, { options, newIds: true })
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'x'.repeat(20_000)])))
  await t.run('15s')
  return t
}

function mayStop(t: Cluster, index: number): boolean {
  const { ready, safeToStop } = mesh(t, index).health()
  return ready.ok && safeToStop.ok
}

it('a rolling restart of two members waits until the first one has its copies again', { tags: ['long'] }, async () => {
  const t = await filled(2, 1)
  t.crash(1)
  await t.run('1s')
  t.restart(1)
  for (let i = 0; i < 300 && !(mayStop(t, 0) && mayStop(t, 1)); i++) await t.run('100ms')
  expect(mayStop(t, 0)).toBe(true)
  t.crash(0)
  await t.run('5s')
  expect(await t.until(products(t, 1).size())).toBe(KEYS.length)
})

it('a member that is cut off counts as alone only after a minute', { tags: ['long'] }, async () => {
  const t = await filled(3, 2)
  t.cut([0], [1, 2])
  await t.run('10s')
  expect(mesh(t, 0).health().safeToStop.reasons).toEqual([expect.stringContaining('cannot be reached')])
  await t.run('60s')
  expect(mayStop(t, 0)).toBe(true)
})

it('a member that has brought the only copy back may not stop until the primary has it', {
  tags: ['long']
}, async () => {
  const t = await filled(4, 1)
  const all = [...t.meshes.keys()]
  for (const index of all) t.crash(index)
  t.diskOf(0).removeFiles()
  for (const index of all) t.restart(index)
  const holdersOf = (key: string) =>
    all.filter(index => t.partsOf(index).store.stampOf(namespaceOf('products', 1), encodeKey(key, 'products')) > 0)
  for (let i = 0; i < 100; i++) {
    await t.run('200ms')
    const onlyHolders = new Set(KEYS.map(holdersOf).flatMap(holders => (holders.length === 1 ? holders : [])))
    expect([...onlyHolders].filter(index => mayStop(t, index))).toEqual([])
  }
  expect(all.filter(index => mayStop(t, index))).toEqual(all)
})
