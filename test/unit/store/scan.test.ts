import { describe, expect, it } from 'vitest'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import type { StoredRecord } from '../../../lib/store/record.ts'
import type { PositionedRecord } from '../../../lib/store/scan.ts'
import { Store } from '../../../lib/store/store.ts'

function record(namespace: string, key: string, over: Partial<StoredRecord> = {}): StoredRecord {
  const rest = {
    stamp: 7,
    kind: 'value',
    expiresAtMs: 1_000,
    negative: false,
    isForRegions: false,
    regions: 'none',
    backups: 1,
    partition: 3
  } as const
  return { ...rest, namespace, key, bytes: new Uint8Array(50), lifetime: undefined, ...over }
}

function filled(): Store {
  const store = new Store({ bytesMax: 1e9, stats: new Stats(), random: seededRandom(1) })
  store.expire(1)
  for (const namespace of ['m', 'n'])
    for (let i = 0; i < 10; i++) store.put(record(namespace, `s${(i * 7) % 10}`, { backups: i % 3 }))
  store.put(record('n', 'elsewhere', { partition: 4 }))
  return store
}

/** The records of partition 3 that a follower lacks, page by page. */
function changesOf(store: Store, rank = 0, after = 0, below = 0, bytesMax = 300): PositionedRecord[] {
  const changes: PositionedRecord[] = []
  for (let isComplete = false; !isComplete;) {
    const from = changes.at(-1)?.position ?? 0
    const page = store.changesIn({ partition: 3, rank, after, below, from }, bytesMax)
    expect(page.changes.length).toBeLessThanOrEqual(2)
    changes.push(...page.changes)
    isComplete = page.isComplete
  }
  return changes
}

const positionsOf = (changes: readonly PositionedRecord[]): number[] => changes.map(({ position }) => position)

describe('the log of a partition', () => {
  it('has each record once, in the order of the last changes', () => {
    const store = filled()
    expect(positionsOf(changesOf(store))).toEqual(Array.from({ length: 20 }, (_, i) => i + 1))
    store.put(record('n', 's0'))
    store.renew('m', 's7')
    store.drop('m', 's0')
    const changes = changesOf(store)
    expect(positionsOf(changes)).toEqual([...Array.from({ length: 18 }, (_, i) => i + 3).filter(i => i !== 11), 21, 22])
    expect(changes.slice(-2).map(one => one.record)).toEqual([store.record('n', 's0'), store.record('m', 's7')])
    expect([store.positionOf('m', 's7'), store.positionOf('m', 's0'), store.lastEntry(3)]).toEqual([22, 0, 22])
  })

  it('gives a follower what it lacks, and the older records of a lower rank', () => {
    const store = filled()
    const backupsAt = new Map(changesOf(store).map(({ position, record }) => [position, record.backups]))
    const wanted = (isLacking: (position: number, backups: number) => boolean): number[] =>
      [...backupsAt].filter(one => isLacking(...one)).map(([position]) => position)
    expect(positionsOf(changesOf(store, 1, 12))).toEqual(wanted((at, backups) => at > 12 && backups >= 1))
    expect(positionsOf(changesOf(store, 1, 12, 2))).toEqual(
      wanted((at, backups) => backups >= 1 && (at > 12 || backups < 2))
    )
    const lacks = [store.hasChanges(3, 1, 12), store.hasChanges(3, 0, 20), store.hasChanges(3, 3, 0)]
    expect(lacks).toEqual([true, false, false])
    expect(changesOf(store, 0, 0, 0, 1)).toHaveLength(20)
  })

  it('is the same at a follower, which may get older entries later', () => {
    const store = filled()
    const follower = new Store({ bytesMax: 1e9, stats: new Stats(), random: seededRandom(2) })
    const changes = changesOf(store)
    for (const change of [...changes.slice(9), ...changes.slice(0, 9)]) follower.follow(change, 1)
    expect(changesOf(follower)).toEqual(changes)
    expect([follower.lastPosition(3), follower.countOf(3, 1)]).toEqual([20, 12])
    follower.truncate(3, 15)
    expect([changesOf(follower), follower.lastPosition(3)]).toEqual([changes.slice(0, 15), 15])
    expect([follower.dropExcess(3, 1), follower.countOf(3, 0)]).toEqual([6, 9])
  })
})
