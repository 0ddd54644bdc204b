/**
 * A tag that is invalidated during a split removes its own values, and no others. A purge mark has no key, so the removed
 * values leave tombstones instead (deletes.md T1). `long-splits.test.ts` has the splits that outlast these tombstones.
 */
import { expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

const products = (t: Cluster, index: number) => mesh(t, index).cache<string>('products')

function started(): Promise<Cluster> {
  return formed(3, { seed: 1, start: member => member.cache('products', { ttl: '1h' }) })
}

async function cutOffFirst(t: Cluster): Promise<void> {
  t.cut([0], [1, 2])
  await t.run('8s')
}

async function heal(t: Cluster): Promise<void> {
  await t.run('5s')
  t.heal()
  await t.run('15s')
}

async function write(t: Cluster, index: number, keys: readonly string[], tag: string): Promise<void> {
  await t.until(products(t, index).setMany(keys.map(key => [key, tag, { tags: [tag] }] as const)))
  await t.run('1s')
}

async function countFound(t: Cluster, keys: readonly string[]): Promise<number> {
  const values = await t.until(products(t, 2).getMany(keys))
  return values.filter(value => value !== undefined).length
}

it.each([
  ['smaller', 1, 0],
  ['larger', 0, 1]
])('a tag that the %s side invalidates removes no value of another tag', { tags: ['long'] }, async (_, other, own) => {
  const kept = times(1_500, i => `a-${i}`)
  const removed = times(1_500, i => `b-${i}`)
  const t = await started()
  await cutOffFirst(t)
  await write(t, other, kept, 'A')
  await write(t, own, removed, 'B')
  await t.until(products(t, own).invalidateTag('B'))
  await heal(t)
  expect({ A: await countFound(t, kept), B: await countFound(t, removed) }).toEqual({ A: 1_500, B: 0 })
})

it.each([
  ['smaller', 0],
  ['larger', 1]
])('a tag that the %s side invalidates brings no replaced value back', { tags: ['long'] }, async (_, own) => {
  const keys = times(300, i => `key-${i}`)
  const t = await started()
  await write(t, 0, keys, 'A')
  await cutOffFirst(t)
  await write(t, own, keys, 'B')
  await t.until(products(t, own).invalidateTag('B'))
  await heal(t)
  expect(await countFound(t, keys)).toBe(0)
})
