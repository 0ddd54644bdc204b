/** Files with a stream of invalidations, or with more values than the store can hold. */
import { expect, it, vi } from 'vitest'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { Signal } from '../../../lib/base/signal.ts'
import type { DiskFrame } from '../../../lib/features/persist/frame.ts'
import { Replay, type ReplayDeps } from '../../../lib/features/persist/replay.ts'
import { DedupTable } from '../../../lib/replication/dedup-table.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { Store } from '../../../lib/store/store.ts'

const RECORDS = 30_000
const CLEARS = 20
const frameOf = (tombstones: DiskFrame['tombstones']) =>
  ({ atMs: 100, checkpoints: [], tombstones, parts: [] }) as unknown as DiskFrame

/** Each clear covers one record. */
function afterClears(): { store: Store; replay: Replay } {
  const store = new Store({ bytesMax: 1e9, stats: new Stats(), random: seededRandom(1) })
  const record = {
    namespace: 'n',
    partition: 0,
    stamp: 1,
    kind: 'value',
    bytes: new Uint8Array(1),
    backups: 0
  } as const
  for (let i = 0; i < RECORDS; i++)
    store.put({ ...record, key: `s${i}.`, expiresAtMs: 1e9, negative: false, isForRegions: false, regions: 'none' })
  const replicator = { purgeTracker: { emptied: new Signal(), purged: new Signal() } }
  const clock = { after: (_: number, fn: () => void) => fn(), wall: () => Date.now() }
  const replay = new Replay({
    isVoid: () => false,
    dedupTable: new DedupTable(),
    store,
    replicator,
    clock,
    meshClock: { now: () => 1e6, observeFiles: () => true }
  } as unknown as ReplayDeps)
  for (let i = 0; i < CLEARS; i++)
    replay.apply(frameOf([{ kind: 'prefix', namespace: 'n', text: `s${(i % 2) * 15_000 + i}.`, stamp: 2, atMs: 100 }]))
  expect(store.size).toBeGreaterThan(RECORDS - CLEARS)
  return { store, replay }
}

it('later frames free the memory of cleared records', { tags: ['long'] }, () => {
  const { store, replay } = afterClears()
  for (let i = 1; i <= 4; i++) replay.apply({ ...frameOf([]), atMs: 100 + i * 60_000 })
  expect(store.size).toBe(RECORDS - CLEARS)
})

it('cleared records make room for new ones at once', { tags: ['long'] }, () => {
  const { store, replay } = afterClears()
  for (let partition = 1; partition <= 4; partition++) {
    const record = { namespace: 'n', key: `new ${partition}`, kind: 'value', stamp: 3, backups: 0, expiresAtMs: 1e9 }
    const entries = [{ position: 1, record: { ...record, bytes: new Uint8Array(300_000) }, writes: [] }]
    const parts = [{ partition, isWhole: true, isComplete: true, dropped: [], entries }]
    replay.apply({ ...frameOf([]), parts } as unknown as DiskFrame)
  }
  expect(store.size).toBe(RECORDS - CLEARS + 4)
})

it('steady invalidations do not cost a sweep for each frame', { tags: ['long'] }, () => {
  const { store, replay } = afterClears()
  const sweeps = vi.spyOn(store, 'expire')
  for (let i = 0; i < 100; i++)
    replay.apply(frameOf([{ kind: 'tag', namespace: 'n', text: `tag ${i}`, stamp: 2, atMs: 100 }]))
  expect(sweeps).not.toHaveBeenCalled()
})

it('no cleared record is left at the end of the files', { tags: ['long'] }, async () => {
  const { store, replay } = afterClears()
  await replay.end(100)
  expect(store.size).toBe(RECORDS - CLEARS)
})

it('no deleted value comes back from a partition that did not fit in memory', () => {
  const store = new Store({ bytesMax: 100_000, stats: new Stats(), random: seededRandom(1) })
  store.setRole(0, false)
  const replicator = { purgeTracker: { emptied: new Signal(), purged: new Signal() } }
  const replay = new Replay({
    isVoid: () => false,
    store,
    replicator,
    dedupTable: new DedupTable()
  } as unknown as ReplayDeps)
  let position = 0
  const entryOf = (key: string, length: number, kind = 'value') => {
    const record = { namespace: 'n', partition: 0, key, kind, stamp: ++position, backups: 1, expiresAtMs: 1e9 }
    return { position, record: { ...record, bytes: new Uint8Array(length) }, writes: [] }
  }
  const values = [...Array.from({ length: 12 }, (_, i) => entryOf(`large ${i}`, 10_000)), entryOf('deleted', 1)]
  const parts = [
    { partition: 0, isWhole: true, isComplete: true, dropped: [], entries: values },
    { partition: 0, isWhole: false, isComplete: true, dropped: [], entries: [entryOf('deleted', 0, 'tombstone')] }
  ]
  replay.apply({ ...frameOf([]), parts } as unknown as DiskFrame)
  expect(store.size).toBe(0)
})
