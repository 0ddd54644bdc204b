/**
 * A member has joined, but some members have no link to it yet. The previous primaries still have all values, so no key
 * needs a load.
 */
import { expect, it } from 'vitest'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import { partitionOf, saltOf } from '../../../lib/cluster/placement/hash.ts'
import { cacheSaltOf } from '../../../lib/cluster/placement/partitioner.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { formed, mesh, times, weighing, withProducts } from '../../support/scenario.ts'

const CACHE_SALT = cacheSaltOf(namespaceOf('products', 1), saltOf('sim'))

/** Pairs of keys that share a partition. After a read of the newer key, a copy of the older one looks outdated (Q6). */
function keyPairs(): [string, string][] {
  const firsts = new Map<number, string>()
  const pairs: [string, string][] = []
  for (const key of times(4_000, i => `key-${i}`)) {
    const partition = partitionOf(encodeKey(key, 'products'), CACHE_SALT)
    const first = firsts.get(partition)
    if (first === undefined) firsts.set(partition, key)
    else pairs.push([first, key])
  }
  return pairs
}

it('a newcomer without a link to a reader causes no load, because the previous primary has the values', {
  tags: ['long']
}, async () => {
  let calls = 0
  const load = async (key: string): Promise<string> => {
    calls++
    return `loaded ${key}`
  }
  const start = (member: ReturnType<typeof mesh>): unknown => member.cache('products', { ttl: '1h', backups: 1, load })
  const t = await formed(4, { seed: 8210, start })
  t.crash(3)
  await t.run('15s')
  const older = keyPairs().map(([key]) => key)
  const newer = keyPairs().map(([, key]) => key)
  const products = mesh(t, 0).cache<string>('products')
  for (const keys of [older, newer]) await t.until(products.setMany(keys.map(key => [key, `set ${key}`] as const)))
  await t.until(products.getMany([...older, ...newer]))
  await t.run('2s')
  // Member 0 hears of member 3 only from the others.
  t.cut([0], [3])
  t.restart(3)
  const dataMembers = (): number => mesh(t, 0).members.filter(({ weight }) => weight > 0).length
  while (dataMembers() < 4) await t.run(20)
  const values = await t.until(products.getMany(older))
  expect(values).toEqual(older.map(key => `set ${key}`))
  expect(calls).toBe(0)
})

it('a newcomer that hears only from a client loads no key whose value another member has', {
  tags: ['long']
}, async () => {
  let calls = 0
  const load = async (key: string): Promise<string> => {
    calls++
    return `loaded ${key}`
  }
  const t = await withProducts(4, 8230, { backups: 0, load }, { options: weighing([1, 1, 1, 0]) })
  t.crash(2)
  await t.run('15s')
  const keys = times(300, i => `key-${i}`)
  const products = mesh(t, 3).cache<string>('products')
  await t.until(products.setMany(keys.map(key => [key, `set ${key}`] as const)))
  // Member 2 reaches the others, but their answers arrive only after the heal.
  t.cutOneWay([0, 1], [2])
  t.restart(2)
  const reads: Promise<(string | undefined)[]>[] = []
  for (let turn = 0; turn < 200; turn++) {
    reads.push(Promise.all(keys.slice(turn, turn + 100).map(key => products.get(key))))
    await t.run(0.25)
  }
  t.heal()
  const values = await t.until(Promise.all(reads))
  expect(new Set(values.flat().map(value => value?.split(' ')[0]))).toEqual(new Set(['set']))
  expect(calls).toBe(0)
})
