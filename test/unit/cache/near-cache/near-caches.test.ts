/** Which answers are kept near. `scenario/freshness/near.test.ts` tells how entries expire and are invalidated. */
import { beforeEach, describe, expect, it, vi } from 'vitest'
import { CacheCounters } from '../../../../lib/base/observe/cache-counters.ts'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { noPubSub } from '../../../../lib/base/ports/pubsub.ts'
import { Signal } from '../../../../lib/base/signal.ts'
import type { FetchedValue } from '../../../../lib/cache/near-cache/near-cache.ts'
import { NearCaches } from '../../../../lib/cache/near-cache/near-caches.ts'
import type { StoredRecord } from '../../../../lib/store/record.ts'
import { MeshClock } from '../../../../lib/store/version.ts'
import { fake, fakeTopology } from '../../../support/fake-context.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

let clock: ManualClock
let caches: NearCaches
let primary: string
const tombstoneOver = vi.fn()

beforeEach(() => {
  clock = new ManualClock()
  primary = 'a'
  tombstoneOver.mockReset()
  caches = new NearCaches({
    ...{ self: 'me', mesh: 'm', clock, meshClock: new MeshClock(clock), pubsub: noPubSub, stats: new Stats() },
    ...{ throttledLog: fake(), cacheEvents: fake({ isHeard: { invalidate: false } as never }) },
    topology: fakeTopology({ self: 'me', partitionOf: (_, key) => key.length, primaryOf: () => primary }),
    catalog: fake({ declared: new Signal() as never }),
    store: fake({ tombstoneAdded: new Signal(), tombstoneOver })
  })
  for (const isForHot of [true, false]) {
    const near = { maxEntries: 100, maxBytes: 1e6, isForHot }
    caches.declare({ refreshAhead: 0, namespace: isForHot ? 'hot' : 'all', near, counters: new CacheCounters() })
  }
})

const find = (key = 'sk', namespace = 'all') => caches.of(namespace)?.entryOf(key)

function value(over: Partial<FetchedValue> = {}): FetchedValue {
  const fresh = { expiresAtMs: Number.POSITIVE_INFINITY, stale: false, negative: false }
  const origin = { stamp: 10, primary: 'a' }
  return { ...fresh, ...origin, bytes: Uint8Array.of(1, 2, 3), tags: new Uint8Array(0), ...over }
}

/** Reads a key within some milliseconds, and runs `meanwhile` in between. Returns true if the answer is kept. */
async function kept(over: Partial<FetchedValue> = {}, meanwhile: () => unknown = () => {}): Promise<boolean> {
  const beganMs = clock.monotonic()
  clock.pass(2)
  await meanwhile()
  caches.answered({ namespace: 'all', encodedKey: 'sk', key: 'k' }, value(over), beganMs, false)
  clock.pass(1)
  return find() !== undefined
}

const change = (key: string) => () => caches.written('all', key)

describe('the answer to a read', () => {
  it.each([
    ['comes from a member that is not the primary', { primary: undefined }],
    ['comes from the primary before this one', { primary: 'b' }],
    ['is stale', { stale: true }],
    ['has expired', { expiresAtMs: 0 }]
  ])('is not kept if it %s', async (_, over) => {
    expect(await kept(over)).toBe(false)
  })

  it('is not kept if this member is primary by then', async () => {
    expect(await kept({ primary: 'me' }, () => (primary = 'me'))).toBe(false)
  })

  it('is not kept if a change in its partition may have overtaken it', async () => {
    expect(await kept({}, change('sl'))).toBe(false)
    expect(await kept({}, change('another partition'))).toBe(true)
    const all = { kind: 'prefix', namespace: 'all', text: '', stamp: 20, atMs: 0 } as const
    caches.of('all')?.takeReads('sk')
    expect(await kept({}, () => caches.cleared(all))).toBe(false)
    expect(await kept()).toBe(true)
  })
})

describe('a near entry', () => {
  it.each(['prefix', 'tag'] as const)(
    'is compared once with each new tombstone of a %s, and is invalidated if it is covered',
    async kind => {
      await kept({ tags: Uint8Array.of(1, 97) })
      const tombstone = { kind, namespace: 'all', text: 'x', stamp: 20, atMs: 0 }
      tombstoneOver.mockClear()
      caches.cleared(tombstone)
      expect([find(), find()]).not.toContain(undefined)
      expect(tombstoneOver).toHaveBeenCalledOnce()
      tombstoneOver.mockReturnValue(tombstone)
      caches.cleared(tombstone)
      expect([find(), find()]).toEqual([undefined, undefined])
    }
  )

  it('answers until 2 s after its read began, and is renewed by the next read', async () => {
    await kept()
    clock.pass(1_996)
    expect(find()).toBeDefined()
    clock.pass(1)
    expect([find(), caches.of('all')?.entryOfText('k')]).toEqual([undefined, undefined])
    expect(await kept()).toBe(true)
  })

  it('counts its reads for the next request', async () => {
    const near = caches.of('all')
    expect(near?.takeReads('sk')).toBe(1)
    await kept()
    near?.entryOf('sk')
    expect([near?.takeReads('sk'), near?.takeReads('sk')]).toEqual([3, 1])
    expect(find()).toBeUndefined()
  })

  it('is invalidated when this member becomes primary and changes the key', async () => {
    await kept()
    caches.changed(fake<StoredRecord>({ namespace: 'all', key: 'sk', stamp: 20, partition: 2 }))
    expect(find()).toBeUndefined()
  })
})

it('a cache that keeps only hot keys has an entry for as long as replies call the key hot', () => {
  const answered = (isHot: boolean): void =>
    caches.answered({ namespace: 'hot', encodedKey: 'sk', key: 'k' }, value(), clock.monotonic(), isHot)
  expect(caches.of('hot')?.takeReads('sk')).toBe(0)
  clock.pass(1)
  answered(true)
  expect([find('sk', 'hot'), caches.of('hot')?.takeReads('sk')]).toEqual([expect.anything(), 2])
  answered(false)
  expect(find('sk', 'hot')).toBeUndefined()
})

it('the entry for an own record has a copy of its bytes, and follows its version up and down', () => {
  for (const stamp of [5, 7, 3]) {
    const record = { key: 'sk', stamp, bytes: Buffer.of(stamp), expiresAtMs: 1e15 } as unknown as StoredRecord
    const entry = caches.of('all')?.entryFor('k', record)
    record.bytes.fill(0)
    expect([entry?.bytes[0], find()]).toEqual([stamp, undefined])
  }
})
