/** So much is written while a backup stalls that the primary drops the queue for it. */
import { expect, it } from 'vitest'
import { keysHeldBy } from '../../support/copied.ts'
import { formed, mesh } from '../../support/scenario.ts'

it('an overwritten and evicted value does not come back from a backup that missed both', {
  tags: ['long']
}, async () => {
  const start = (member: ReturnType<typeof mesh>, index: number): void => {
    member.cache('products', { ttl: '1h', backups: 1, maxBytes: index === 0 ? '3mb' : '60mb' })
  }
  const t = await formed(3, { seed: 860, options: { memory: '64mb' }, start })
  const products = mesh(t, 0).cache<string>('products')
  const [key, ...others] = keysHeldBy(t, 90, 0, 1) as [string, ...string[]]
  await t.until(products.set(key, 'old', { backupAcks: 1 }))
  t.pause(1)
  await t.until(products.set(key, 'new'))
  const large = 'x'.repeat(1_000_000)
  for (const other of others) await t.until(products.set(other, large))
  expect(await t.until(products.get(key))).toBeUndefined()
  t.resume(1)
  await t.run('40s')
  expect(t.meshes.map(({ members }) => members.length)).toEqual([3, 3, 3])
  t.crash(0)
  await t.run('5s')
  expect(await t.until(mesh(t, 2).cache('products').get(key))).toBeUndefined()
})
