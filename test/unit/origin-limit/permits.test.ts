import { expect, it } from 'vitest'
import { permitAfter } from '../../../lib/origin-limit/permits.ts'

it('the numbers of permits begin again at 1 when their 32 bits are used up', () => {
  expect([0, 2 ** 32 - 2, 2 ** 32 - 1].map(permitAfter)).toEqual([1, 2 ** 32 - 1, 1])
})
