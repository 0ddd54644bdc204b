import { beforeEach, describe, expect, it } from 'vitest'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { KEYS_PER_PAGE, ScanHandler } from '../../../../lib/cache/primary/scan-handler.ts'
import { PARTITIONS } from '../../../../lib/cluster/placement/hash.ts'
import type { MessageOf } from '../../../../lib/cluster/rpc/messages.ts'
import { seededRandom } from '../../../../lib/sim/world.ts'
import { Store } from '../../../../lib/store/store.ts'
import { FakeServer, fake, fakeTopology } from '../../../support/fake-context.ts'

let store: Store
let isPrimaryOf: (partition: number) => boolean
let server: FakeServer
/** A partition whose records are still on their way. */
let syncing: number | undefined

beforeEach(() => {
  store = new Store({ bytesMax: 1e9, stats: new Stats(), random: seededRandom(1) })
  isPrimaryOf = () => true
  syncing = undefined
  server = new FakeServer()
  new ScanHandler({
    server,
    store,
    stats: new Stats(),
    meshClock: fake({ now: () => 5 }),
    replicator: { isSyncing: partition => partition === syncing, whenReady: () => false },
    topology: fakeTopology({ isPrimaryOf: at => isPrimaryOf(at), viewHash: () => 7 })
  })
})

function put(key: string, partition: number, namespace = 'n'): void {
  const bytes = new Uint8Array(1)
  store.put({
    namespace,
    key,
    partition,
    stamp: 1,
    kind: 'value',
    bytes,
    expiresAtMs: 10,
    negative: false,
    isForRegions: false,
    regions: 'none',
    backups: 0
  })
}

function page(partition = 0): MessageOf<'page'> {
  const [reply] = server.ask({ type: 'keys', namespace: 'n', prefix: '', viewHash: 7, partition })
  return reply as MessageOf<'page'>
}

/** Reads all pages. */
function walk(): { keys: string[]; pages: number } {
  const keys: string[] = []
  let pages = 0
  for (let partition = 0; partition < PARTITIONS; pages++) {
    const next = page(partition)
    keys.push(...next.keys)
    expect(next.partition).toBeGreaterThan(partition)
    partition = next.partition
  }
  return { keys, pages }
}

describe('a page', () => {
  it('is sent only if both members have the same view', () => {
    const keys = { type: 'keys', namespace: 'n', prefix: '', partition: 0 } as const
    expect(server.ask({ ...keys, viewHash: 7 })).toMatchObject([{ type: 'page' }])
    expect(server.ask({ ...keys, viewHash: 8 })).toEqual([{ type: 'notPrimary' }])
  })

  it('ends with the partition that fills it, and the next one begins behind that', () => {
    const keys = Array.from({ length: 4_000 }, (_, i) => `s${i}`)
    for (const [i, key] of keys.entries()) put(key, i % 40)
    expect(page().keys.length).toBeGreaterThanOrEqual(KEYS_PER_PAGE)
    expect(page().partition).toBe(11)
    expect(walk().keys.toSorted()).toEqual(keys.toSorted())
  })

  it('ends before a partition whose records are still on their way', () => {
    for (const partition of [1, 2, 3]) put(`s${partition}`, partition)
    syncing = 2
    expect(page()).toMatchObject({ keys: ['s1'], partition: 2 })
    syncing = undefined
    expect(page(2).keys).toEqual(['s2', 's3'])
  })

  it('is shorter if its keys are long', () => {
    const long = Array.from({ length: 40 }, (_, i) => `s${i}${'x'.repeat(1_020)}`)
    for (const [i, key] of long.entries()) put(key, i)
    expect(page().keys).toHaveLength(17)
    expect(walk().keys).toEqual(long)
  })

  it('skips the partitions of other primaries', { tags: ['all-partitions'] }, () => {
    put('smine', 4_000)
    put('sother', 4_001)
    isPrimaryOf = partition => partition % 2 === 0
    expect(walk()).toEqual({ keys: ['smine'], pages: 1 })
  })

  it('looks at a limited number of records, even if none of them is wanted', () => {
    for (let i = 0; i < 40_000; i++) put(`s${i}`, i % 40, 'other')
    put('smine', 50)
    expect(page()).toMatchObject({ keys: [], partition: 33 })
    expect(walk()).toEqual({ keys: ['smine'], pages: 2 })
  })
})
