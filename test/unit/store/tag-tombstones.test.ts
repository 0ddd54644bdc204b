import { beforeEach, describe, expect, it } from 'vitest'
import { encodeTags } from '../../../lib/base/codec/tags.ts'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { expiryWithTags, type LifetimeTerms } from '../../../lib/store/lifetime.ts'
import { NO_LISTENER, VOID_STAMP } from '../../../lib/store/memory-limit.ts'
import type { RangeTombstone } from '../../../lib/store/range-tombstones.ts'
import { TOMBSTONES_MAX } from '../../../lib/store/range-tombstones.ts'
import type { StoredRecord } from '../../../lib/store/record.ts'
import { Store } from '../../../lib/store/store.ts'
import { stampOf } from '../../../lib/store/version.ts'

/** A value with a small stamp is older than `tombstoneTtl` by then, so a tag removes it without a tombstone. */
const NOW_MS = 2_000
const FOREVER_MS = 1e9

let stats: Stats
let store: Store

beforeEach(() => {
  stats = new Stats()
  store = new Store({ bytesMax: 1e9, stats, random: seededRandom(1), tombstoneTtlMs: 1_000 })
  store.expire(NOW_MS)
})

const tagged = (tags: readonly string[]): LifetimeTerms => ({
  revalidateMs: 0,
  staleMs: 0,
  ahead: 0,
  tags: encodeTags(tags, 'tags')
})

function record(key: string, stamp: number, tags: string[] = [], namespace = 'n'): StoredRecord {
  const rest = {
    partition: 0,
    kind: 'value',
    negative: false,
    isForRegions: false,
    regions: 'none',
    backups: 0,
    bytes: new Uint8Array(1)
  } as const
  const kept = expiryWithTags({ expiresAtMs: FOREVER_MS }, tagged(tags))
  return { ...rest, ...kept, namespace, key, stamp }
}

const tombstone = (text: string, stamp: number, over: Partial<RangeTombstone> = {}): RangeTombstone => ({
  kind: 'tag',
  namespace: 'n',
  text,
  stamp,
  atMs: NOW_MS,
  ...over
})

const isThere = (key: string, namespace = 'n'): boolean => store.value(namespace, key, NOW_MS) !== undefined

describe('a tag tombstone', () => {
  it('covers older records with the tag for every kind of read, and refuses them from then on', () => {
    store.put(record('one', 5, ['a', 'b']))
    store.put(record('other', 5, ['b']))
    store.put(record('plain', 5))
    store.put(record('newer', 9, ['a']))
    store.put(record('one', 5, ['a'], 'm'))
    store.addRangeTombstone(tombstone('a', 9))
    expect([...store.keysIn('n', 0, '', NOW_MS)].sort()).toEqual(['newer', 'other', 'plain'])
    expect(store.namesIn(0, 0).map(({ key }) => key)).toEqual(['other', 'plain', 'newer', 'one'])
    expect(store.valueInPlace('n', 'one', NOW_MS)).toBeUndefined()
    expect(store.record('n', 'one')).toBeUndefined()
    expect(store.stampOf('n', 'one')).toBe(0)
    expect(isThere('one', 'm')).toBe(true)
    expect(store.put(record('one', 8, ['a']))).toBe(false)
    expect(store.put(record('one', 8, ['b']))).toBe(true)
    expect(store.tombstoneOver(record('x', 8, ['a']), 8)).toEqual(tombstone('a', 9))
  })

  it('is reported for each record that it removes, because others may have an older one without the tag', () => {
    const cleared: unknown[][] = []
    store.reportRemovalsTo({ ...NO_LISTENER, cleared: (...record) => cleared.push(record) })
    store.put(record('one', 5, ['a']))
    store.put(record('other', 5, ['b']))
    store.addRangeTombstone(tombstone('a', 9))
    const { changes } = store.changesIn({ partition: 0, rank: 0, after: 0, below: 0, from: 0 }, 1e6)
    expect(changes.map(({ record }) => record.key)).toEqual(['one', 'other'])
    store.expire(NOW_MS)
    expect(cleared).toEqual([[0, 1, expect.objectContaining({ stamp: 5 }), false]])
  })

  it('is reported for a record of another log that it keeps out', () => {
    const cleared: unknown[][] = []
    store.reportRemovalsTo({ ...NO_LISTENER, cleared: (...record) => cleared.push(record) })
    store.addRangeTombstone(tombstone('a', 9))
    store.follow({ position: 7, record: record('one', 5, ['a']) }, NOW_MS)
    expect([cleared, store.size]).toEqual([[[0, 7, expect.objectContaining({ stamp: 5 }), false]], 0])
  })

  it('is reported as late if it has expired before it removes a record', () => {
    const cleared: unknown[][] = []
    store.reportRemovalsTo({ ...NO_LISTENER, cleared: (...record) => cleared.push(record) })
    store.put(record('one', 5, ['a']))
    store.addRangeTombstone(tombstone('a', 9))
    store.expire(NOW_MS + 5_000)
    expect(cleared).toEqual([[0, 1, expect.objectContaining({ stamp: 5 }), true]])
  })

  it('covers all caches if it names none', () => {
    store.put(record('one', 5, ['a']))
    store.put(record('one', 5, ['a'], 'm'))
    store.addRangeTombstone(tombstone('a', 9, { namespace: '' }))
    expect([isThere('one'), isThere('one', 'm')]).toEqual([false, false])
  })

  it('removes its records later, some at a time, so that their memory is freed', { tags: ['long'] }, () => {
    for (let i = 0; i < 50_000; i++) store.put(record(`k${i}`, 5, [i % 2 === 0 ? 'a' : 'b']))
    store.addRangeTombstone(tombstone('a', 9))
    expect(store.size).toBe(50_000)
    expect(store.isBehind).toBe(true)
    store.expire(NOW_MS)
    expect(store.size).toBeLessThan(50_000)
    expect(store.size).toBeGreaterThan(25_000)
    // A tombstone that is added meanwhile removes all its records too.
    store.addRangeTombstone(tombstone('b', 9))
    for (let calls = 0; store.isBehind; calls++) {
      store.expire(NOW_MS)
      expect(calls).toBeLessThan(20)
    }
    expect(store.size).toBe(0)
  })

  it('is the highest of its tag, in whatever order they arrive, and is reported only if it is new', () => {
    const added: RangeTombstone[] = []
    const other = new Store({ bytesMax: 1e6, stats, random: seededRandom(1) })
    other.tombstoneAdded.on(one => added.push(one))
    const atMs = NOW_MS + 200
    const lower = tombstone('a', 7, { atMs })
    const latest = tombstone('a', 9, { atMs })
    other.mergeRangeTombstones([tombstone('a', 9), lower, tombstone('a', 8), latest], atMs)
    expect(other.rangeTombstonesSince().tombstones).toEqual([latest])
    expect(added.map(({ stamp }) => stamp)).toEqual([9])
  })

  it.each([
    ['only a burst of tags, and not the older ones', (i: number) => `new${i}`, 5_000],
    ['the table instead of many repeats of one tag', () => 'same', 101]
  ])('a peer that lags behind gets %s', (_, tagOf, expected) => {
    for (let i = 0; i < 100; i++) store.addRangeTombstone(tombstone(`old${i}`, 1))
    const { laid } = store.rangeTombstonesSince()
    for (let i = 0; i < 5_000; i++) store.addRangeTombstone(tombstone(tagOf(i), 2 + i))
    expect(store.rangeTombstonesSince(laid).tombstones.length).toBe(expected)
  })

  it('expires after its time, and not before', () => {
    store.addRangeTombstone(tombstone('a', 9))
    store.expire(NOW_MS + 999)
    expect(store.put(record('one', 8, ['a']))).toBe(false)
    store.expire(NOW_MS + 1_000)
    expect(store.rangeTombstonesSince().tombstones).toEqual([])
    expect(store.put(record('one', 8, ['a']))).toBe(true)
  })

  it('expires while others keep coming, but only after it has removed its records', { tags: ['long'] }, () => {
    for (let i = 0; i < 25_000; i++) store.put(record(`k${i}`, 5, ['a']))
    store.addRangeTombstone(tombstone('a', 9))
    for (let atMs = 2_000; atMs < 12_000; atMs += 100) {
      store.addRangeTombstone(tombstone(`t${atMs}`, atMs, { atMs }))
      store.expire(atMs)
    }
    expect(store.rangeTombstonesSince().tombstones.length).toBeLessThan(20)
    expect(store.size).toBe(0)
  })

  it('becomes one for all tagged records if there are too many, and spares records without tags', () => {
    store.put(record('plain', 1))
    store.put(record('tagged', 1, ['never invalidated']))
    store.put(record('later', 3, ['never invalidated']))
    for (let i = 0; i <= TOMBSTONES_MAX; i++) store.addRangeTombstone(tombstone(`t${i}`, 2 + i))
    expect(store.rangeTombstonesSince().tombstones.length).toBe(TOMBSTONES_MAX)
    expect(stats.rangeTombstonesFoldedTotal).toBe(2)
    expect([isThere('plain'), isThere('tagged'), isThere('later')]).toEqual([true, false, true])
  })
})

describe('a value that is younger than `tombstoneTtl` when its tag is invalidated', () => {
  const STAMP = stampOf(NOW_MS - 100)
  const LEFT = { kind: 'tombstone', stamp: STAMP + 1, expiresAtMs: NOW_MS + 900 }
  const invalidate = (): void => store.addRangeTombstone(tombstone('a', stampOf(NOW_MS)))

  it('leaves the same tombstone, whether it arrives before or after the invalidation', () => {
    store.put(record('before', STAMP, ['a']))
    invalidate()
    store.follow({ position: 7, record: record('after', STAMP, ['a']) }, NOW_MS)
    expect(store.namesIn(0, 0).map(({ key }) => key)).toEqual(['before', 'after'])
    expect([store.record('n', 'before'), store.record('n', 'after')]).toMatchObject([LEFT, LEFT])
    expect(store.supersedesUntilFor('n', 'before', NOW_MS + 5_000)).toBe(FOREVER_MS)
  })

  it('counts as purged only when that tombstone expires', () => {
    const stamps: number[] = []
    const note = (_partition: number, _position: number, { stamp }: { stamp: number }) => void stamps.push(stamp)
    store.reportRemovalsTo({ ...NO_LISTENER, cleared: note, tombstoneExpired: note })
    store.put(record('one', STAMP, ['a']))
    invalidate()
    store.expire(LEFT.expiresAtMs - 1)
    expect(stamps).toEqual([VOID_STAMP])
    store.expire(LEFT.expiresAtMs)
    expect([stamps, store.size]).toEqual([[VOID_STAMP, LEFT.stamp], 0])
  })

  it('counts as purged at once if tombstones fill their eighth of the memory', { tags: ['long'] }, () => {
    store = new Store({ bytesMax: 1e6, stats, random: seededRandom(1), tombstoneTtlMs: 1_000 })
    for (let i = 0; i < 5_000; i++) store.put(record(`k${i}`, STAMP, ['a']))
    expect(store.bytes).toBeGreaterThan(1e6 / 2)
    let purged = 0
    const cleared = (_partition: number, _position: number, { stamp }: { stamp: number }) => {
      if (stamp === STAMP) purged++
    }
    store.reportRemovalsTo({ ...NO_LISTENER, cleared })
    invalidate()
    while (store.mayHaveCovered) store.expire(NOW_MS)
    expect(store.bytes).toBeLessThanOrEqual(1e6 / 8)
    expect(store.bytes).toBeGreaterThan(1e6 / 9)
    expect([store.size + purged, stats.tombstonesEvictedTotal]).toEqual([5_000, 0])
  })
})

describe('in a steady stream of tombstones that cover few records, the sweep', () => {
  beforeEach(() => {
    store = new Store({ bytesMax: 1e7, stats, random: seededRandom(1), tombstoneTtlMs: 1_000 })
    for (let i = 0; i < 30_000; i++) store.put(record(`k${i}`, 5, [`tag ${i % 1_000}`]))
    for (let i = 0; i < 10; i++) {
      store.addRangeTombstone(tombstone(`tag ${i}`, 9))
      store.expire(NOW_MS)
    }
  })

  it('does not hurry, and still removes all of them', { tags: ['long'] }, () => {
    expect(store.isBehind).toBe(false)
    for (let i = 0; i < 10 && store.mayHaveCovered; i++) store.expire(NOW_MS)
    expect([store.size, store.mayHaveCovered]).toEqual([30_000 - 300, false])
  })

  it('hurries after a clear of a whole cache', { tags: ['long'] }, () => {
    store.addRangeTombstone(tombstone('', 9, { kind: 'prefix' }))
    expect(store.isBehind).toBe(true)
  })

  it('does not hurry when a full table folds its oldest prefix', { tags: ['long'] }, () => {
    for (let i = 0; i <= TOMBSTONES_MAX; i++) store.addRangeTombstone(tombstone(`p${i}`, 2, { kind: 'prefix' }))
    expect([stats.rangeTombstonesFoldedTotal, store.isBehind]).toEqual([1, false])
  })

  it.each([
    [1e7, false],
    [1_000, true]
  ])(
    'hurries after a clear of a small cache only if that needs the memory: maxBytes %i',
    { tags: ['long'] },
    (bytesMax, hurries) => {
      store.limit('small', bytesMax)
      store.put({ ...record('k', 5, ['other']), namespace: 'small' })
      store.addRangeTombstone(tombstone('', 9, { kind: 'prefix', namespace: 'small' }))
      expect(store.isBehind).toBe(hurries)
    }
  )

  it('hurries if a tombstone could expire before its records are removed', { tags: ['long'] }, () => {
    const hurries = [300, 600].map(ms => {
      store.expire(NOW_MS + ms)
      return store.isBehind
    })
    expect(hurries).toContain(true)
  })

  it('makes a lap while large values fill an eighth of the memory', { tags: ['long'] }, () => {
    for (let i = 0; i < 13; i++) store.put({ ...record(`large ${i}`, 10), bytes: new Uint8Array(100_000) })
    expect(store.size).toBe(30_000 - 300 + 13)
  })
})
