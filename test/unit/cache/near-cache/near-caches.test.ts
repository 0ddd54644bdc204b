/** The holder's side of races that a scenario can hardly arrange. `scenario/freshness/read-leases.test.ts` has the rest. */
import { beforeEach, describe, expect, it, vi } from 'vitest'
import { cacheDefinition } from '../../../../lib/api/cache-options.ts'
import { NO_TAGS } from '../../../../lib/base/codec/tags.ts'
import { Signal } from '../../../../lib/base/signal.ts'
import { NearCaches } from '../../../../lib/cache/near-cache/near-caches.ts'
import type { CacheDefinition } from '../../../../lib/cluster/topology/cache-definition.ts'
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
let caches: NearCaches
let tombstoneAdded: Signal<RangeTombstone>
const tombstoneOver = vi.fn()

beforeEach(() => {
  clock = new ManualClock()
  tombstoneAdded = new Signal()
  tombstoneOver.mockReset()
  const declared = new Signal<CacheDefinition>()
  caches = new NearCaches({
    ...{ clock, meshClock: new MeshClock(clock), bytesMax: 1e6, tombstoneTtlMs: 60_000 },
    cacheEvents: fake({ isHeard: { invalidate: false } as never }),
    topology: fakeTopology({ isCertain: () => true }),
    catalog: fake({ declared }),
    links: fake({ listen: () => {}, down: new Signal() }),
    outbox: fake({ post: () => undefined }),
    store: fake({ tombstoneAdded, tombstoneOver }),
    broadcasts: { listen: () => () => {} }
  })
  declared.emit(definition)
  clock.pass(1)
})

const hasCopy = (key = 'k'): boolean => caches.of(namespace)?.entryOf(key) !== undefined

/** A read that takes 100 ms, and is answered with a lease of 2 s. */
function read(key = 'k', { leaseId = 1, meanwhile = (): void => {} } = {}): void {
  const beganMs = clock.monotonic()
  clock.pass(50)
  meanwhile()
  clock.pass(50)
  const granted = { primary: 'a', readLease: { id: leaseId, ms: 2_000 }, beganMs }
  caches.granted(granted, { namespace, key, partition: PARTITION }, VALUE)
}

describe('the answer to a read', () => {
  it('is not kept if a key of its partition has changed meanwhile', () => {
    const writeIn = (partition: number) => () => caches.written({ namespace, key: 'other' }, partition, false, 20)
    read('k', { meanwhile: writeIn(PARTITION) })
    expect(hasCopy()).toBe(false)
    read('k', { meanwhile: writeIn(PARTITION + 1) })
    expect(hasCopy()).toBe(true)
  })

  it('is not kept if all copies were dropped meanwhile', () => {
    read('k', { meanwhile: () => caches.dropAll() })
    expect(hasCopy()).toBe(false)
  })

  it('is not kept by a member that has said goodbye', () => {
    caches.stop()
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

  it('stays after a write of this process only if it has the value that was written', () => {
    read()
    caches.written({ namespace, key: 'k' }, PARTITION, false, VALUE.stamp)
    expect(hasCopy()).toBe(true)
    caches.written({ namespace, key: 'k' }, PARTITION, false, VALUE.stamp + 1)
    expect(hasCopy()).toBe(false)
  })

  it('is invalidated when this member becomes primary and changes the key', () => {
    read()
    caches.changed(fake<StoredRecord>({ namespace, key: 'k', partition: PARTITION }))
    expect(hasCopy()).toBe(false)
  })
})

it('the entry for an own record has a copy of its bytes, follows its version up and down, and answers no read', () => {
  for (const stamp of [5, 7, 3]) {
    const record = fake<StoredRecord>({ ...VALUE, key: 'k', partition: PARTITION, stamp, bytes: Buffer.of(stamp) })
    const entry = caches.of(namespace)?.entryFor(record)
    record.bytes.fill(0)
    expect([entry?.bytes[0], hasCopy()]).toEqual([stamp, false])
  }
})
