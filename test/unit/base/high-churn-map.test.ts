import { expect, it } from 'vitest'
import { HighChurnMap } from '../../../lib/base/high-churn-map.ts'

it('keeps its entries and their order while thousands of others come and go', () => {
  const maps = [new HighChurnMap<number, string>(), new Map<number, string>()]
  for (const map of maps)
    for (let i = 0; i < 5_000; i++) {
      map.set(-i, `value ${i}`)
      if (i % 100 !== 0) map.delete(3 - i)
    }
  const [busy, plain] = maps.map(map => [map.size, map.get(-97), [...map.keys()], [...map.values()]])
  expect(busy).toEqual(plain)
})
