/** All members leave, and their successor comes while one of them still waits for the origin. */
import { expect, it } from 'vitest'
import type { Cluster } from '../../lib/testing.ts'
import { keyOf, mesh, products, times, withProducts } from './story.ts'

/** The last member has left already. Member 0 has a write that is stored only after `finishStore`. */
async function withSlowStore(size: number) {
  const t: Cluster = await withProducts(size, 7020)
  await t.until(mesh(t, size - 1).leave())
  let finishStore = (): void => {}
  const store = () => new Promise<void>(resolve => (finishStore = resolve))
  const visits = mesh(t, 0).cache('visits', { ttl: '1h', writeBehind: true, store })
  await t.until(visits.set(keyOf(t, 0, { cache: 'visits' }), 1))
  return { t, finishStore: () => finishStore() }
}

it('gets the values of the last member, even if its store ends just then', async () => {
  const { t, finishStore } = await withSlowStore(2)
  await t.until(products(t, 0).setMany(times(100, i => [`key-${i}`, i])))
  const leaving = mesh(t, 0).leave()
  await t.run('1s')
  mesh(t, 0).on('join', finishStore)
  t.restart(1)
  await t.until(leaving)
  expect(await t.until(products(t, 1).size())).toBe(100)
})
