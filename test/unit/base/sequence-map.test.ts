import { deepStrictEqual, strictEqual } from 'node:assert'
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { BlockMap } from '../../../lib/base/block-map.ts'
import { SequenceMap } from '../../../lib/base/sequence-map.ts'

const number = fc.integer({ min: 0, max: 60 })
const step = fc.oneof(
  fc.record({ do: fc.constant('set' as const), number }),
  fc.record({ do: fc.constant('delete' as const), number }),
  // Most numbers rise, and most entries are deleted soon.
  fc.record({ do: fc.constant('rise' as const), number: fc.integer({ min: 1, max: 700 }) })
)

describe.each([SequenceMap, BlockMap])('a map of rising numbers: %o', Kind => {
  it('does the same as a Map whose entries are in the order of their numbers', { tags: ['long'] }, async () => {
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 60, size: 'max' }), steps => {
        const map = new Kind<string>()
        const model = new Map<number, string>()
        let highest = 0
        const set = (at: number, value: string): void => {
          map.set(at, value)
          model.set(at, value)
          highest = Math.max(highest, at)
        }
        // `expect` is too slow for so many calls.
        const remove = (at: number): void => strictEqual(map.delete(at), model.delete(at))
        for (const [i, { do: what, number }] of steps.entries()) {
          if (what === 'set') set(number, `value ${i}`)
          else if (what === 'delete') remove(number)
          else
            for (let n = 0; n < number; n++) {
              set(highest + 1, `value ${i}`)
              if (n % 8 > 0) remove(highest)
            }
          const entries = [...model].sort(([a], [b]) => a - b)
          deepStrictEqual([...map], entries)
          expect([map.size, map.first]).toEqual([model.size, entries[0]?.[0]])
          expect(map.get(number)).toBe(model.get(number))
        }
      }),
      { numRuns: 30 }
    )
  })
})
