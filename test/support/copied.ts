/**
 * Helpers for tests of backups: members by rank, streams that send nothing, and records written straight into stores.
 * So a test decides which member has which record.
 */
import { afterEach, beforeEach, vi } from 'vitest'
import { encodeKey, type Key } from '../../lib/base/codec/keys.ts'
import { partitionOf, saltOf } from '../../lib/cluster/placement/hash.ts'
import { cacheSaltOf } from '../../lib/cluster/placement/partitioner.ts'
import { namespaceOf } from '../../lib/cluster/topology/cache-definition.ts'
import { FollowerStream } from '../../lib/replication/follower-stream.ts'
import { Replicator } from '../../lib/replication/replicator.ts'
import { WriteAcks } from '../../lib/replication/write-acks.ts'
import type { StoredRecord } from '../../lib/store/record.ts'
import { Store } from '../../lib/store/store.ts'
import type { Cluster } from '../../lib/testing.ts'
import { tableOf } from './placed.ts'
import { keyOf, mesh, times } from './scenario.ts'

const CACHE = 'products'
export const NAMESPACE = namespaceOf(CACHE, 1)

/**
 * In each test of the calling file, backups get no records from their primaries, but only from the test. Writes that
 * wait for backups still succeed.
 */
export function withoutStreams(): void {
  beforeEach(() => {
    vi.spyOn(FollowerStream.prototype, 'markPending').mockImplementation(() => {})
    vi.spyOn(Replicator.prototype, 'isCopyUsable').mockReturnValue(true)
    vi.spyOn(WriteAcks.prototype, 'begin').mockImplementation((_, _write, _ms, onEnd) => {
      onEnd({ end: 'done' })
      return false
    })
  })
  afterEach(() => {
    vi.restoreAllMocks()
  })
}

/** Returns a function that gives the members of a key by rank, as member 0 sees them. */
export function rankedMembers(t: Cluster): (key: Key) => number[] {
  const namespaceSalt = cacheSaltOf(NAMESPACE, saltOf('sim'))
  const table = tableOf('sim', mesh(t, 0).members, 4)
  return key => {
    const ids = table.replicas(partitionOf(encodeKey(key, CACHE), namespaceSalt))
    return ids.map(id => t.meshes.findIndex(member => member.id === id))
  }
}

/** Keys for which these members have the first ranks, in this order. */
export function keysHeldBy(t: Cluster, count: number, ...members: readonly number[]): string[] {
  const membersOf = rankedMembers(t)
  const isHeld = (key: string): boolean => members.every((member, rank) => membersOf(key)[rank] === member)
  const found = times(5_000, i => `held-${i}`)
    .filter(isHeld)
    .slice(0, count)
  if (found.length < count) throw new Error(`only ${found.length} keys are held by ${members}`)
  return found
}

/** Closes all links to a member, and no other member can dial it again. It is not declared dead yet. */
export function loseLinksTo(t: Cluster, lost: number): void {
  const remaining = t.meshes.map((_, index) => index).filter(index => index !== lost)
  t.cut([lost], remaining)
  for (const index of remaining) t.disconnect(index, lost)
}

/** The stores of all members. A store is found by a write of a key whose primary is its member. */
export async function storesOf(t: Cluster): Promise<Store[]> {
  const put = vi.spyOn(Store.prototype, 'put')
  const stores: Store[] = []
  for (const [index, member] of t.meshes.entries()) {
    const key = keyOf(t, index)
    const before = put.mock.calls.length
    await t.until(member.cache<number>(CACHE).set(key, 0))
    const callIndex = put.mock.calls.findIndex(([entry], call) => call >= before && entry.key === encodeKey(key, CACHE))
    stores.push(put.mock.contexts[callIndex] as Store)
  }
  put.mockRestore()
  return stores
}

/** Copies the record of a key from one store to another, with some fields changed. */
export function copy(from: Store, to: Store, key: Key, changed: Partial<StoredRecord> = {}): void {
  const entry = from.record(NAMESPACE, encodeKey(key, CACHE))
  if (entry === undefined) throw new Error(`there is no ${String(key)} to copy`)
  to.put({ ...entry, ...changed })
}
