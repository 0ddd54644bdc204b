import { expect, it } from 'vitest'
import { HedgeBudget } from '../../../../lib/cache/client/failover.ts'

/** The number of hedges that the budget allows out of `wanted`. */
function allowed(budget: HedgeBudget, wanted: number): number {
  return Array.from({ length: wanted }, () => budget.spend()).filter(Boolean).length
}

function earn(budget: HedgeBudget, reads: number): void {
  for (let i = 0; i < reads; i++) budget.earn()
}

it('allows a hundred hedges at once, and then a tenth of the reads', () => {
  const budget = new HedgeBudget()
  expect(allowed(budget, 1_000)).toBe(100)
  earn(budget, 55)
  expect(allowed(budget, 1_000)).toBe(5)
  earn(budget, 5)
  expect(allowed(budget, 1_000)).toBe(1)
})

it('saves no more than a hundred hedges for later', () => {
  const budget = new HedgeBudget()
  earn(budget, 1_000_000)
  expect(allowed(budget, 1_000)).toBe(100)
})
