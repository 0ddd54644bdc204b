import { expect, it } from 'vitest'
import { NOTHING_GONE } from '../../../lib/partition/state/entries.ts'
import { goneOf, joined, mayBeGone } from '../../../lib/partition/state/gone-records.ts'

it('remembers a version for eight caches, and forgets no loss of further ones', () => {
  const losses = Array.from({ length: 20 }, (_, i) => ({ namespace: `cache ${i}`, stamp: 1 + ((7 * i) % 20) }))
  const gone = losses.reduce((all, loss) => joined(all, goneOf(loss)), NOTHING_GONE)
  expect(gone.caches).toHaveLength(8)
  expect(losses.filter(loss => !mayBeGone(gone, loss))).toEqual([])
  expect([12, 13].map(stamp => mayBeGone(gone, { namespace: 'other', stamp }))).toEqual([true, false])
})
