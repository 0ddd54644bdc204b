/** The holder's side of races that a scenario can hardly arrange. `scenario/freshness/read-leases.test.ts` has the rest. */
import { beforeEach, describe, expect, it, vi } from 'vitest'
import { cacheDefinition } from '../../../../lib/api/cache-options.ts'
import { NO_TAGS } from '../../../../lib/base/codec/tags.ts'
import { Signal } from '../../../../lib/base/signal.ts'
import { MemoryBudget } from '../../../../lib/cache/near-cache/memory-budget.ts'
import type { NearCache, NearEntry } from '../../../../lib/cache/near-cache/near-cache.ts'
import { NearCacheManager } from '../../../../lib/cache/near-cache/near-cache-manager.ts'
import type { CacheDefinition } from '../../../../lib/cluster/topology/cache-definition.ts'
import { seededRandom } from '../../../../lib/sim/world.ts'
import type { RangeTombstone } from '../../../../lib/store/range-tombstones.ts'
import type { StoredRecord } from '../../../../lib/store/record.ts'
import { MeshClock } from '../../../../lib/store/version.ts'
import { fake, fakeTopology } from '../../../support/fake-context.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

const definition = cacheDefinition('c', { ttl: '1h', values: 'frozen' })
const { namespace } = definition
const VALUE = { bytes: Uint8Array.of(1), negative: false, stamp: 10, expiresAtMs: 1e15, tags: NO_TAGS }
const PARTITION = 1

let clock: ManualClock
let manager: NearCacheManager
let tombstoneAdded: Signal<RangeTombstone>
const tombstoneOver = vi.fn()

beforeEach(() => {
  clock = new ManualClock()
  tombstoneAdded = new Signal()
  tombstoneOver.mockReset()
  const declared = new Signal<CacheDefinition>()
  manager = new NearCacheManager({
    clock,
    meshClock: new MeshClock(clock),
    tombstoneTtlMs: 60_000,
    random: seededRandom(1),
    memoryBudget: new MemoryBudget(1e6, { bytes: 0, recordPut: new Signal() }),
    cacheEvents: fake({ hasSubscribers: { invalidate: false } as never }),
    topology: fakeTopology({ isCertain: () => true }),
    catalog: fake({ declared }),
    client: fake({ requesting: new Signal() }),
    links: fake({ listen: () => {}, down: new Signal() }),
    outbox: fake({ post: () => undefined }),
    store: fake({ tombstoneAdded, tombstoneOver }),
    broadcaster: { listen: () => () => {} }
  })
  declared.emit(definition)
  clock.pass(1)
})

const near = (): NearCache => manager.of(namespace) as NearCache
const hasCopy = (key = 'k'): boolean => near().entryOf(key) !== undefined

/** A read that takes 100 ms, and is answered with a lease of 2 s. */
function read(key = 'k', { leaseId = 1, meanwhile = (): void => {} } = {}): void {
  const beganMs = clock.monotonic()
  clock.pass(50)
  meanwhile()
  clock.pass(50)
  const granted = { primary: 'a', readLease: { id: leaseId, ms: 2_000 }, beganMs }
  manager.granted(granted, { namespace, key, partition: PARTITION }, VALUE)
}

describe('the answer to a read', () => {
  it('is not kept if a key of its partition has changed meanwhile', () => {
    const writeIn = (partition: number) => () => manager.written({ namespace, key: 'other' }, partition, false, 20)
    read('k', { meanwhile: writeIn(PARTITION) })
    expect(hasCopy()).toBe(false)
    read('k', { meanwhile: writeIn(PARTITION + 1) })
    expect(hasCopy()).toBe(true)
  })

  it('is not kept if its key has changed in the instant in which the read began', () => {
    manager.written({ namespace, key: 'k' }, PARTITION, false, 20)
    read()
    expect(hasCopy()).toBe(false)
  })

  it('is not kept if all copies were dropped meanwhile', () => {
    read('k', { meanwhile: () => manager.dropAll() })
    expect(hasCopy()).toBe(false)
  })

  it('is not kept by a member that has said goodbye', () => {
    manager.stop()
    clock.pass(1)
    read()
    expect(hasCopy()).toBe(false)
  })
})

describe('a copy', () => {
  it('answers for nine tenths of the lease, counted from the request', () => {
    read()
    clock.pass(1_699)
    expect(hasCopy()).toBe(true)
    clock.pass(1)
    expect(hasCopy()).toBe(false)
  })

  it('is void when its primary grants a lease with another id', () => {
    read()
    read('other', { leaseId: 2 })
    expect([hasCopy(), hasCopy('other')]).toEqual([false, true])
  })

  it('is compared once with each new tombstone, and is invalidated if it is covered', () => {
    const tombstone = { kind: 'prefix', namespace, text: 'x', stamp: 20, atMs: 0 } as const
    read()
    tombstoneOver.mockClear()
    tombstoneAdded.emit(tombstone)
    expect([hasCopy(), hasCopy()]).toEqual([true, true])
    expect(tombstoneOver).toHaveBeenCalledOnce()
    tombstoneOver.mockReturnValue(tombstone)
    tombstoneAdded.emit(tombstone)
    expect([hasCopy(), hasCopy()]).toEqual([false, false])
  })

  it('stays after a write of this process only if it has the value that was written, or a later one', () => {
    read()
    manager.written({ namespace, key: 'k' }, PARTITION, false, VALUE.stamp - 1)
    manager.written({ namespace, key: 'k' }, PARTITION, false, VALUE.stamp)
    expect(hasCopy()).toBe(true)
    manager.written({ namespace, key: 'k' }, PARTITION, false, VALUE.stamp + 1)
    expect(hasCopy()).toBe(false)
  })

  it('is invalidated when this member becomes primary and changes the key', () => {
    read()
    manager.changed(fake<StoredRecord>({ namespace, key: 'k', partition: PARTITION }))
    expect(hasCopy()).toBe(false)
  })
})

describe('a fill', () => {
  const fill = (stamp: number, primary = 'a'): void => near().fill('k', { ...VALUE, stamp }, primary)

  beforeEach(() => {
    read()
    near().empty('k', 20, 'a')
  })

  it('gives an empty copy its value, and replaces no other', () => {
    fill(30)
    fill(40)
    expect(near().entryOf('k')?.stamp).toBe(30)
  })

  it('is refused if a write of this process has overtaken it', () => {
    manager.written({ namespace, key: 'k' }, PARTITION, false, 40)
    fill(30)
    expect(hasCopy()).toBe(false)
  })

  it('is refused if it comes from another member than the lease', () => {
    fill(30, 'b')
    expect(hasCopy()).toBe(false)
  })

  it('is refused if a tombstone has overtaken it', () => {
    tombstoneOver.mockReturnValue({ kind: 'tag', namespace, text: 'x', stamp: 40, atMs: 0 })
    fill(30)
    expect(hasCopy()).toBe(false)
  })
})

describe('a frozen value', () => {
  const sharedValue = (entry: NearEntry | undefined): unknown => entry?.frozenValues.getOrDecode(entry, () => ({}))
  const own = (stamp: number) =>
    near().ownEntryOf(
      fake<StoredRecord>({ ...VALUE, namespace, key: 'k', partition: PARTITION, stamp, lifetime: undefined })
    )

  it('follows the version of an own record up and down', () => {
    const values = [5, 5, 7, 3].map(stamp => sharedValue(own(stamp)))
    expect(new Set(values).size).toBe(3)
  })

  it('is decoded again when a copy gets other bytes with the same stamp', () => {
    read()
    const before = sharedValue(near().entryOf('k'))
    near().replace('k', VALUE, 'a')
    expect(sharedValue(near().entryOf('k'))).not.toBe(before)
  })

  it('is decoded again when an own record does', () => {
    const before = sharedValue(own(5))
    manager.changed(fake<StoredRecord>({ namespace, key: 'k', partition: PARTITION }))
    expect(sharedValue(own(5))).not.toBe(before)
  })
})
