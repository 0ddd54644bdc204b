import { expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { keyOf, mesh, products, watch, withProducts } from '../../support/scenario.ts'

it.each(['load', 'getOrSet'] as const)(
  'callers that came before a delete get the old value, but it is not stored (%s)',
  async kind => {
    let row = 1
    // The origin reads its row first, and returns it later, as a real database does.
    const load = async (): Promise<number> => {
      const value = row
      await t.sleep('20ms')
      return value
    }
    const t: Cluster = await withProducts(3, 101, kind === 'load' ? { load } : {})
    const key = keyOf(t, 0)
    const read = (index: number) =>
      kind === 'load' ? products<number>(t, index).get(key) : products<number>(t, index).getOrSet(key, load)
    const waiting = [0, 1, 2].map(index => watch(t, read(index)))
    await t.run(10)
    row = 2
    await t.until(products(t, 1).delete(key))
    await t.until(Promise.all(waiting.map(({ promise }) => promise)))
    expect(waiting.map(({ value }) => value)).toEqual([1, 1, 1])
    expect(await t.until(products(t, 2).get(key, { load: false }))).toBeUndefined()
    await t.run('1s')
    expect(mesh(t, 0).stats()).toMatchObject({ loadsFencedTotal: 1, recordsHandedOverTotal: 0 })
  }
)
