/** A load reads its row when it begins, and may complete long after the replica of the database has caught up. */
import { expect, it } from 'vitest'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { products, times } from '../../support/scenario.ts'

it('a slow load keeps an old row of a replica for 10 s only, after a clear in another region', async () => {
  let row = 'old'
  const load = async (_: string): Promise<string> => {
    const found = row
    await t.sleep('6s')
    return found
  }
  const t: Cluster = cluster(2, {
    seed: 9740,
    options: index => ({ region: index === 0 ? 'eu' : 'us' }),
    start: member => member.cache('products', { ttl: '1h', load })
  })
  await t.run('25s')
  await t.until(products(t, 0).clear())
  await t.run('5s')
  expect(await t.until(products(t, 1).get('lamp'))).toBe('old')
  row = 'new'
  await t.run('11s')
  expect(await t.until(products(t, 1).get('lamp'))).toBe('new')
})

it('the region that has changed a key may wait and load for loadTimeout each, also for another region', async () => {
  const t: Cluster = cluster(4, {
    seed: 9741,
    options: index => ({ region: index < 2 ? 'eu' : 'us' }),
    start: (member, index) => {
      const load = (_: string) => t.sleep('15s').then(() => (index < 2 ? 'from eu' : 'from us'))
      member.cache('products', { ttl: '1h', loadTimeout: '20s', loadConcurrency: 4, load })
    }
  })
  await t.run('25s')
  const keys = times(8, i => `p${i}`)
  await t.until(products(t, 0).deleteMany(keys))
  await t.run('1s')
  const reads = Promise.all(keys.map(key => products(t, 2).get(key)))
  expect(await t.until(reads)).toEqual(keys.map(() => 'from eu'))
})
