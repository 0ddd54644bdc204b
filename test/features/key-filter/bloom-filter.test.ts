/** The key filter never denies a key that was added, whatever was filled or joined meanwhile. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { PARTITIONS } from '../../../lib/cluster/placement/hash.ts'
import {
  emptyFilter,
  fillIn,
  joined,
  mayExist,
  type PartitionFilter,
  UNFILLED,
  withKeys
} from '../../../lib/features/key-filter/bloom-filter.ts'

const anyKey = fc.oneof(
  fc.integer({ min: 0, max: 1e6 }).map(i => `s${i}`),
  fc.string({ maxLength: 40 }),
  fc
    .array(fc.oneof(fc.string({ maxLength: 5 }), fc.integer()), { maxLength: 4 })
    .map(parts => `a${JSON.stringify(parts)}`)
)

const SALT = 2 ** 52 + 42
/** The planned number of keys in one partition. */
const PLANNED = 1_000

function filled(keys: Iterable<string>, share = 0.01, salt = SALT, filledAtMs = 1): PartitionFilter {
  const filter = emptyFilter(PLANNED * PARTITIONS, share, { salt, filledAtMs })
  for (const key of keys) fillIn(filter, key)
  return filter
}

const numbered = (name: string, from: number, count: number): string[] =>
  Array.from({ length: count }, (_, i) => `${name}${from + i}`)

const denied = (filter: PartitionFilter, keys: Iterable<string>): string[] =>
  [...keys].filter(key => !mayExist(filter, key))

/** Two sides of a split. Each adds keys and fills its filter, and sometimes the split heals. */
const anyStep = fc.oneof(
  { weight: 8, arbitrary: fc.record({ side: fc.nat(1), add: fc.array(anyKey, { maxLength: 12 }) }) },
  { weight: 2, arbitrary: fc.record({ side: fc.nat(1), takesMs: fc.nat(200_000) }) },
  { weight: 1, arbitrary: fc.constant('heal' as const) }
)

describe('a Bloom filter', () => {
  it('never denies an added key, through fills and splits', async () => {
    await fc.assert(
      fc.property(fc.array(anyStep, { maxLength: 60 }), steps => {
        const sides: [PartitionFilter, PartitionFilter] = [UNFILLED, UNFILLED]
        const rows = new Set<string>()
        const confirmed = [new Set<string>(), new Set<string>()]
        let nowMs = 1e6
        let salt = 1
        const heal = (): void => {
          sides[0] = joined(sides[0], sides[1])
          sides[1] = sides[0]
          for (const side of confirmed) for (const key of side) for (const other of confirmed) other.add(key)
        }
        for (const step of steps) {
          nowMs += 1_000
          if (step === 'heal') heal()
          else if ('add' in step) {
            for (const key of step.add) rows.add(key)
            sides[step.side as 0] = withKeys(
              sides[step.side as 0],
              step.add.map(key => ({ key, atMs: nowMs }))
            )
            for (const key of step.add) confirmed[step.side]?.add(key)
          } else {
            // The application reads its rows half a minute before the fill begins.
            const fill = filled(rows, 0.01, ++salt, nowMs + 30_000)
            nowMs += 30_000 + step.takesMs
            sides[step.side as 0] = joined(fill, sides[step.side as 0])
          }
          for (const [i, side] of sides.entries()) expect(denied(side, confirmed[i] ?? [])).toEqual([])
        }
      }),
      { numRuns: 300 }
    )
  })

  it('denies no key if it does not know which ones were added during a fill', () => {
    const added = numbered('late', 0, 100).map(key => ({ key, atMs: 200_000 }))
    const before = withKeys(filled(['first']), added)
    const after = joined(filled(['first'], 0.01, SALT + 1, 190_000), before)
    expect(denied(before, ['nowhere'])).toEqual(['nowhere'])
    expect(denied(after, ['nowhere', 'late0'])).toEqual([])
    expect(denied(joined(filled(['first'], 0.01, SALT + 2, 300_000), after), ['nowhere'])).toEqual(['nowhere'])
  })

  it.each([0.1, 0.01, 0.001])(
    'lets through a share of at most %f of the keys that were not added',
    { tags: ['long'] },
    share => {
      for (const name of ['s', 'a["shop",', 'suser:']) {
        const filter = filled(numbered(name, 0, PLANNED), share)
        const passed = 200_000 - denied(filter, numbered(name, PLANNED, 200_000)).length
        expect(passed / 200_000).toBeLessThan(share * 1.1)
        expect(passed / 200_000).toBeGreaterThan(share * 0.3)
      }
    }
  )

  it('lets through as few crafted keys as others, if their maker knows all keys but not the salt', () => {
    const keys = numbered('product:', 0, PLANNED)
    const ours = filled(keys)
    const theirs = filled(keys, 0.01, SALT + 1)
    const crafted = numbered('x', 0, 500_000).filter(key => mayExist(theirs, key))
    expect(crafted.length).toBeGreaterThan(2_000)
    expect(crafted.filter(key => mayExist(ours, key)).length / crafted.length).toBeLessThan(0.02)
  })
})
