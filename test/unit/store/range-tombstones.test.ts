import { beforeEach, describe, expect, it, vi } from 'vitest'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { NO_LISTENER } from '../../../lib/store/memory-limit.ts'
import { RangeTombstones } from '../../../lib/store/range-tombstones.ts'
import type { StoredRecord } from '../../../lib/store/record.ts'
import { Store } from '../../../lib/store/store.ts'

let stats: Stats
let store: Store

beforeEach(() => {
  stats = new Stats()
  store = new Store({ bytesMax: 1e9, stats, random: seededRandom(1), tombstoneTtlMs: 1_000 })
  store.expire(100)
})

function record(key: string, stamp: number, namespace = 'n'): StoredRecord {
  const rest = {
    partition: 0,
    kind: 'value',
    expiresAtMs: 1e9,
    negative: false,
    isForRegions: false,
    regions: 'none',
    backups: 0
  } as const
  return { ...rest, namespace, key, stamp, bytes: new Uint8Array(1) }
}

/** More tombstones than this are not remembered one by one. */
const PREFIXES_MAX = 32_768

const tombstone = (text: string, stamp: number, over: { namespace?: string; atMs?: number } = {}) => ({
  kind: 'prefix' as const,
  namespace: 'n',
  text,
  stamp,
  atMs: 100,
  ...over
})

describe('a range tombstone', () => {
  it('removes the older records with its prefix, and refuses them from then on', () => {
    for (const key of ['sa', 'sab', 'sb']) store.put(record(key, 5))
    store.put(record('sac', 9))
    store.put(record('sa', 5, 'm'))
    store.addRangeTombstone(tombstone('sa', 9))
    expect([...store.keysIn('n', 0, '', 100)].sort()).toEqual(['sac', 'sb'])
    expect(store.record('m', 'sa')).toBeDefined()
    expect(['sa', 'sac', 'sb'].map(key => store.put(record(key, 8)))).toEqual([false, false, true])
    expect(store.put(record('sa', 9))).toBe(true)
    // A record that a follower gets is refused too, with the older one.
    expect(store.follow({ position: 9, record: record('sa', 8) }, 100)).toBe(true)
    expect(store.record('n', 'sa')).toBeUndefined()
  })

  it('counts a value as cleared, also if a tombstone stays for another region', () => {
    const cleared = vi.fn()
    store.reportRemovalsTo({ ...NO_LISTENER, cleared })
    store.retainChangesFor({ isUnacknowledged: () => true, forgotten: () => {} })
    store.put({ ...record('sa', 5), isForRegions: true })
    store.addRangeTombstone(tombstone('sa', 9))
    for (const _ of [1, 2]) expect(store.record('n', 'sa')?.kind).not.toBe('value')
    expect([store.size, cleared.mock.calls.map(([, , purge]) => purge)]).toEqual([
      1,
      [{ namespace: 'n', stamp: 5, backups: 0 }]
    ])
  })

  it('covers the array keys that begin with the same parts', () => {
    for (const key of ['a[1]', 'a[1,2]', 'a[12]']) store.put(record(key, 5))
    store.addRangeTombstone(tombstone('a[1]', 9))
    expect([...store.keysIn('n', 0, '', 100)]).toEqual(['a[12]'])
  })

  it('is found without a look at the other prefixes', () => {
    for (let i = 100; i < 600; i++) store.addRangeTombstone(tombstone(`s${i}:`, i))
    store.addRangeTombstone(tombstone('s59', 700))
    const looks = store.rangeTombstonesSince().tombstones.map(one => {
      const { stamp } = one
      return vi.spyOn(one, 'stamp', 'get').mockReturnValue(stamp)
    })
    const found = ['s589:x', 's599:x', 's5', 's600:x'].map(key => store.tombstoneOver(record(key, 5), 5)?.text)
    expect(looks.filter(({ mock }) => mock.calls.length > 0).length).toBe(3)
    expect(found).toEqual(['s589:', 's59', undefined, undefined])
  })

  it('is the highest of its prefix, in whatever order they arrive', () => {
    store.mergeRangeTombstones([tombstone('', 9), tombstone('', 7, { atMs: 300 }), tombstone('sa', 8)], 300)
    expect(store.rangeTombstonesSince().tombstones).toEqual(
      [tombstone('', 9, { atMs: 300 }), tombstone('sa', 8)].slice(0, 1)
    )
    expect(store.put(record('sa', 8))).toBe(false)
  })

  it('expires after its time, and does not come back', () => {
    store.addRangeTombstone(tombstone('', 9))
    store.expire(1_099)
    expect(store.put(record('k', 8))).toBe(false)
    store.expire(1_100)
    expect(store.rangeTombstonesSince().tombstones).toEqual([])
    store.mergeRangeTombstones([tombstone('', 9)], 100)
    expect([store.rangeTombstonesSince().tombstones, store.put(record('k', 8))]).toEqual([[], true])
  })

  it('becomes one for the whole cache if there are too many, the oldest first, and this is counted', {
    tags: ['long']
  }, () => {
    store.put(record('other', 2))
    for (let i = 0; i < PREFIXES_MAX; i++) store.addRangeTombstone(tombstone(`s${i}`, 10 + i))
    const { tombstones } = store.rangeTombstonesSince()
    expect([tombstones.length, stats.rangeTombstonesFoldedTotal, store.size]).toEqual([PREFIXES_MAX, 0, 1])
    store.addRangeTombstone(tombstone('s99999', 50_000))
    expect(store.rangeTombstonesSince().tombstones.length).toBe(PREFIXES_MAX)
    expect(stats.rangeTombstonesFoldedTotal).toBe(2)
    expect(store.rangeTombstonesSince().tombstones).toContainEqual({ ...tombstone('', 11), isFolded: true })
    store.expire(100)
    expect([store.size, store.put(record('other', 10)), store.put(record('other', 11))]).toEqual([0, false, true])
  })

  it('is dropped if there are too many for whole caches, the oldest first, and this is counted', () => {
    // With such a name, a tombstone has 2 KB.
    const nameOf = (i: number): string => `n${i}`.padEnd(2_016)
    for (let i = 0; i <= 1_024; i++) store.addRangeTombstone(tombstone('', 10 + i, { namespace: nameOf(i) }))
    const { tombstones } = store.rangeTombstonesSince()
    expect([tombstones.length, stats.rangeTombstonesFoldedTotal]).toEqual([1_024, 1])
    expect(tombstones.some(({ namespace }) => namespace === nameOf(0))).toBe(false)
  })
})

it('a prolonged tombstone reaches peers again, and keeps the time by which regions judge it', () => {
  const tableOf = () => new RangeTombstones(1_000, { rangeTombstonesFoldedTotal: 0 })
  const own = tableOf()
  const ofPeer = tableOf()
  own.add({ kind: 'prefix', namespace: 'n', text: '', stamp: 5, atMs: 100 }, 100)
  const told = own.addedTotal
  own.prolong(5_000)
  for (const one of own.since(told)) ofPeer.add(one, 5_500)
  ofPeer.expire(6_099)
  expect(ofPeer.since()).toMatchObject([{ atMs: 100 }])
  ofPeer.expire(6_100)
  expect(ofPeer.since()).toEqual([])
})

it('a full table widens an old tombstone, even if a new one has arrived first', { tags: ['long'] }, () => {
  store.addRangeTombstone(tombstone('snew', 90, { atMs: 90 }))
  for (let i = 0; i < PREFIXES_MAX; i++) store.addRangeTombstone(tombstone(`sold ${i}`, 10, { atMs: 10 }))
  expect(stats.rangeTombstonesFoldedTotal).toBeGreaterThan(0)
  expect(store.tombstoneOver({ namespace: 'n', key: 'skept' }, 50)).toBeUndefined()
})
