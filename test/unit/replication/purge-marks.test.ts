import { expect, it } from 'vitest'
import { NOTHING_PURGED } from '../../../lib/replication/state/entries.ts'
import { joined, mayBePurged, PurgeMarks, purgeMarkOf } from '../../../lib/replication/state/purge-marks.ts'

it('remembers a version for eight caches, and forgets no purge of further ones', () => {
  const purges = Array.from({ length: 20 }, (_, i) => ({
    namespace: `cache ${i}`,
    stamp: 1 + ((7 * i) % 20),
    backups: 1
  }))
  const purged = purges.reduce((all, purge) => joined(all, purgeMarkOf(purge)), NOTHING_PURGED)
  expect(purged.caches).toHaveLength(8)
  expect(purges.filter(purge => !mayBePurged(purged, purge))).toEqual([])
  expect([12, 13].map(stamp => mayBePurged(purged, { namespace: 'other', stamp }))).toEqual([true, false])
})

it.each([
  ['forgets a cleared record when its primary tells of that purge', { stamp: 5, position: 11 }, []],
  ['remembers it if the purge is of an older version', { stamp: 4, position: 11 }, [5]],
  ['remembers it if it had followed that purge before', { stamp: 5, position: 10 }, [5]]
])('a follower %s', (_, { stamp, position }, remembered) => {
  const purged = new PurgeMarks()
  purged.clearedAhead({ namespace: 'n', backups: 1, stamp: 5 })
  purged.followed(purgeMarkOf({ namespace: 'n', backups: 1, stamp }, position), 10)
  expect(purged.takeCleared().caches.map(purge => purge.stamp)).toEqual(remembered)
})

it('a full list of evictions does not hide a purge that is not listed', () => {
  const purged = new PurgeMarks()
  const evict = (position: number): void => {
    const record = { namespace: 'n', backups: 1, key: `k${position}`, stamp: position }
    purged.note(purgeMarkOf(record), position)
    purged.list(record, [0])
  }
  for (let position = 1; position <= 100; position++) evict(position)
  purged.ended(101, { namespace: 'n', backups: 1, stamp: 101 })
  evict(102)
  expect([100, 101].map(position => purged.isListedSince(position))).toEqual([false, true])
})
