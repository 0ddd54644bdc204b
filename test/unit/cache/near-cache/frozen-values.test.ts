import { expect, it } from 'vitest'
import { Signal } from '../../../../lib/base/signal.ts'
import { FrozenValues } from '../../../../lib/cache/near-cache/frozen-values.ts'
import { MemoryBudget } from '../../../../lib/cache/near-cache/memory-budget.ts'

it('the strings in a frozen value count against the memory budget with their length', () => {
  const values = new FrozenValues(new MemoryBudget(1e6, { bytes: 0, recordPut: new Signal() }))
  values.getOrDecode({ namespace: 'n', key: 'k', hash: 1, stamp: 1 }, () => ({ lines: ['x'.repeat(10_000)] }))
  expect(values.bytes).toBeGreaterThan(10_000)
})

it('Temporal values count with their state, although they have no properties', () => {
  const values = new FrozenValues(new MemoryBudget(1e6, { bytes: 0, recordPut: new Signal() }))
  const times = Array.from({ length: 30 }, () => new Temporal.Instant(0n))
  values.getOrDecode({ namespace: 'n', key: 'k', hash: 1, stamp: 1 }, () => times)
  expect(values.bytes).toBeGreaterThan(30 * 300)
})
