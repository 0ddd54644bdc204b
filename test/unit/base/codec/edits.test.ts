import { expect, it, vi } from 'vitest'
import { edit } from '../../../../lib/base/codec/edits.ts'
import { Dice } from '../../../property/fuzz/dice.ts'

it('edits a list like splice', () => {
  const dice = new Dice('list edits')
  for (let round = 0; round < 500; round++) {
    const list = [1, 2, 3]
    const expected = [1, 2, 3]
    const edits = Array.from({ length: dice.below(20) }, () => {
      const at = dice.pick([0, dice.below(expected.length + 1)])
      const removed = dice.below(3)
      const items = Array.from({ length: dice.below(4) }, () => dice.below(1_000))
      expected.splice(at, removed, ...items)
      return [at, removed, ...items]
    })
    edit(list, edits)
    expect(list).toEqual(expected)
  }
})

it('moves the items of a queue twice, however many edits its head has', () => {
  const list = [1, 2, 3]
  const splice = vi.spyOn(list, 'splice')
  edit(
    list,
    Array.from({ length: 100 }, (_, i) => (i % 2 === 0 ? [0, 1] : [0, 0, i]))
  )
  expect([[...list], splice.mock.calls.length]).toEqual([[99, 2, 3], 2])
})
