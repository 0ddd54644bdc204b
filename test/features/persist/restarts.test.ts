/** All processes exit, and the values come back from their disks (`persist`). */
import { describe, expect, it, vi } from 'vitest'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Counter } from '../../../lib/api/counter.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import type { Disk } from '../../../lib/base/ports/disk.ts'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import { FrameBuilder } from '../../../lib/cluster/rpc/frame.ts'
import { DiskFollower } from '../../../lib/features/persist/disk-follower.ts'
import type { DiskPart } from '../../../lib/features/persist/frame.ts'
import { Replay } from '../../../lib/features/persist/replay.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import { SimDisk } from '../../../lib/sim/disk.ts'
import { Store } from '../../../lib/store/store.ts'
import type { Cluster, MemberOptions } from '../../../lib/testing.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import { formed, keyOf, keysOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

const KEYS = times(200, i => `key-${i}`)
const NEIGHBOURS = keysOfOnePartition('sim', 'products', 20)
/** A frame has space for one such value. */
const LARGE = 'x'.repeat(100_000)

function onDisks(
  size: number,
  seed: number,
  cache: Partial<CacheOptions<never, string>> = {},
  options: MemberOptions = {}
): Promise<Cluster> {
  return withProducts(size, seed, cache, { options: { persist: 'cache', ...options } })
}

async function write(t: Cluster, value: string, keys = KEYS): Promise<void> {
  await t.until(products<string>(t, 0).setMany(keys.map(key => [key, value] as const)))
}

/** How many keys have this value. */
async function countOf(t: Cluster, value: string | undefined, keys = KEYS): Promise<number> {
  const found = await t.until(products<string>(t, 0).getMany(keys))
  return found.filter(one => one === value).length
}

function killAll(t: Cluster): void {
  for (const index of t.meshes.keys()) t.crash(index)
}

async function startAll(t: Cluster, indices: Iterable<number> = t.meshes.keys()): Promise<void> {
  for (const index of indices) t.restart(index)
  await t.run('8s')
}

describe('after all processes were killed', () => {
  it('two large keys of one partition are back that have changed between all frames', async () => {
    const t = await onDisks(1, 9399)
    const keys = NEIGHBOURS.slice(0, 2)
    await write(t, 'old', keys)
    await t.run('1s')
    t.diskOf(0).delayMs = 20
    for (let round = 0; round < 100; round++) {
      await write(t, LARGE, keys)
      await t.run(15)
    }
    await startAll(t)
    expect(await countOf(t, LARGE, keys)).toBe(2)
  })

  it('all values are back, the changed ones with their last value, and deleted keys stay deleted', {
    tags: ['long']
  }, async () => {
    const t = await onDisks(5, 9400)
    await write(t, 'old')
    await write(t, 'new', KEYS.slice(0, 50))
    await t.until(products(t, 2).deleteMany(KEYS.slice(0, 10)))
    await t.run('1s')
    killAll(t)
    await startAll(t)
    expect(await countOf(t, 'new')).toBe(40)
    expect(await countOf(t, 'old')).toBe(150)
  })

  it('full processes evict nothing if the last one reads its files slowly', { tags: ['long'] }, async () => {
    const t = await onDisks(4, 9380, {}, { memory: '1mb' })
    const keys = times(150, i => `key-${i}`)
    const value = 'x'.repeat(10_000)
    await write(t, value, keys)
    await t.run('1s')
    killAll(t)
    t.diskOf(3).delayMs = 200
    for (const index of t.meshes.keys()) {
      t.restart(index)
      await t.run('130ms')
    }
    await t.run('8s')
    expect(await countOf(t, value, keys)).toBe(keys.length)
  })

  it.each([
    [8, 130],
    [13, 600]
  ])(
    'no process takes partitions while another one reads its files (%i)',
    { tags: ['long'] },
    async (seed, apartMs) => {
      const t = await onDisks(4, seed)
      await write(t, 'x'.repeat(10_000), KEYS.slice(0, 100))
      await t.run('2s')
      const records = t.partsOf(3).store.size
      killAll(t)
      t.diskOf(3).delayMs = 100
      for (const index of t.meshes.keys()) {
        t.restart(index)
        await t.run(apartMs)
      }
      const isServed = (): boolean => t.meshes.some(({ members }) => members.some(({ weight }) => weight > 0))
      for (let steps = 0; steps < 600 && !isServed(); steps++) await t.run('10ms')
      expect([isServed(), t.partsOf(3).store.size]).toEqual([true, records])
    }
  )

  it('an add whose reply was lost counts once, although its caller sends it to the new process again', async () => {
    // Each member with files can move the clock ahead. Several would move it past the deadline of the adds.
    const options = (index: number): MemberOptions => (index === 1 ? { weight: 0 } : { persist: 'cache' })
    const t = await formed(2, { seed: 9483, options })
    const hits = (index: number): Counter => mesh(t, index).counter('hits', { ttl: '1h' })
    const keys = KEYS.slice(0, 50)
    await t.until(Promise.all(keys.map(key => hits(1).add(key))))
    t.cutOneWay([0], [1])
    const adds = keys.map(key => watch(t, hits(1).add(key)))
    await t.run('700ms')
    t.crash(0)
    t.heal()
    t.restart(0)
    await t.run('10s')
    expect(adds.filter(({ state }) => state === 'fulfilled').length).toBeGreaterThan(0)
    expect(await t.until(Promise.all(keys.map(key => hits(0).get(key))))).toEqual(keys.map(() => 2))
  })

  it('nobody waits for a member that had no keys', { tags: ['long'] }, async () => {
    const warnings: string[] = []
    const log = { ...noLog, warn: (_: unknown, text: string) => void warnings.push(text) }
    const options = (index: number): MemberOptions => (index === 3 ? { weight: 0, log } : { persist: 'cache', log })
    const t = await withProducts(4, 9484, {}, { options })
    await write(t, 'value')
    await t.run('1s')
    killAll(t)
    await startAll(t, [0, 1, 2])
    expect(warnings.filter(text => text.includes('not back'))).toEqual([])
    expect(await countOf(t, 'value')).toBe(KEYS.length)
  })

  it('what was written after a restart is back after the next one', { tags: ['long'] }, async () => {
    const t = await onDisks(3, 9480)
    await write(t, 'old')
    await t.run('1s')
    for (const value of ['new', 'newer']) {
      killAll(t)
      await startAll(t)
      await write(t, value, KEYS.slice(0, 100))
      await t.until(products(t, 1).deleteMany(KEYS.slice(100, 120)))
      await t.run('1s')
    }
    killAll(t)
    await startAll(t)
    expect([await countOf(t, 'newer'), await countOf(t, 'old'), await countOf(t, undefined)]).toEqual([100, 80, 20])
  })

  it('no old value comes from the files of a member that had given its copy up', { tags: ['long'] }, async () => {
    const t = await onDisks(4, 9482)
    t.crash(3)
    await write(t, 'old')
    t.restart(3)
    await t.run('10s')
    await write(t, 'new')
    await t.run('1s')
    killAll(t)
    for (const index of [1, 2, 3]) t.diskOf(index).removeFiles()
    await startAll(t)
    expect(await countOf(t, 'old')).toBe(0)
    expect(await countOf(t, 'new')).toBeGreaterThan(0)
  })

  it('a clear deletes the values that members still read from their disks', async () => {
    const t = await onDisks(3, 9481)
    await write(t, 'value')
    await t.run('1s')
    killAll(t)
    for (const index of t.meshes.keys()) t.restart(index)
    await t.until(products(t, 0).clear())
    await t.run('8s')
    expect(await countOf(t, undefined)).toBe(KEYS.length)
  })

  it('a mesh of one process has its values too', async () => {
    const t = await onDisks(1, 9401)
    await write(t, 'value')
    await t.run('1s')
    killAll(t)
    await startAll(t)
    expect(await countOf(t, 'value')).toBe(KEYS.length)
  })

  it('the values are complete, even if one process never comes back', async () => {
    const t = await onDisks(4, 9402)
    await write(t, 'value')
    await t.run('1s')
    killAll(t)
    await startAll(t, [0, 1, 3])
    expect(await countOf(t, 'value')).toBe(KEYS.length)
  })

  it('no key is loaded that another process is about to bring', { tags: ['long'] }, async () => {
    const loaded: string[] = []
    const load = async (key: string): Promise<string> => `${loaded.push(key)}`
    const t = await onDisks(4, 9403, { load })
    await t.until(products<string>(t, 0).getMany(KEYS))
    await t.run('1s')
    killAll(t)
    loaded.length = 0
    for (const index of [2, 0, 3, 1]) {
      t.restart(index)
      await t.run('700ms')
    }
    await t.until(products<string>(t, 2).getMany(KEYS))
    expect(loaded).toEqual([])
  })

  it('a process that pauses while it reads its files loses nothing', async () => {
    const t = await onDisks(3, 9410)
    // Each batch is in frames of its own.
    for (let i = 0; i < KEYS.length; i += 10) {
      await write(t, 'value', KEYS.slice(i, i + 10))
      await t.run('500ms')
    }
    await t.run('1s')
    killAll(t)
    for (const index of [0, 1, 2]) t.restart(index)
    await t.run('200ms')
    for (const index of [1, 2]) t.pause(index)
    // The first one begins without them, and asks what they have.
    await t.run('2600ms')
    for (const index of [1, 2]) t.resume(index)
    await t.run('10s')
    expect(await countOf(t, 'value')).toBe(KEYS.length)
  })

  it('the first process that is back begins no value anew that another one may have', { tags: ['long'] }, async () => {
    const t = await onDisks(4, 9411)
    await write(t, 'old')
    const hits = (by: number): Counter => mesh(t, by).counter('hits', { ttl: '1h' })
    for (const key of KEYS) await t.until(hits(0).add(key, 5))
    await t.run('1s')
    killAll(t)
    await startAll(t, [0])
    const changed = KEYS.map(key => products<string>(t, 0).update(key, value => `${value ?? 'nothing'}+`))
    const outcomes = await t.until(Promise.allSettled(changed))
    const added = await t.until(Promise.allSettled(KEYS.map(key => hits(0).add(key))))
    for (const all of [outcomes, added])
      expect(new Set(all.map(({ status }) => status))).toEqual(new Set(['fulfilled', 'rejected']))
    await startAll(t, [1, 2, 3])
    const wanted = outcomes.map(({ status }) => (status === 'fulfilled' ? 'old+' : 'old'))
    expect(await t.until(products<string>(t, 2).getMany(KEYS))).toEqual(wanted)
    const counts = await t.until(Promise.all(KEYS.map(key => hits(2).get(key))))
    expect(counts).toEqual(added.map(({ status }) => (status === 'fulfilled' ? 6 : 5)))
    expect(await t.until(hits(1).add('new'))).toMatchObject({ value: 1 })
  })

  it('members without keys do not count in place of those that are not back', async () => {
    const options = (index: number): MemberOptions => (index < 3 ? { persist: 'cache' } : { weight: 0 })
    const t = await formed(4, { seed: 9486, options })
    const add = (key: string) => mesh(t, 0).counter('hits', { ttl: '1h' }).add(key)
    await t.until(Promise.all(KEYS.map(add)))
    await t.run('1s')
    killAll(t)
    await startAll(t, [0, 3])
    const added = await t.until(Promise.allSettled(KEYS.map(add)))
    const outcomes = added.map(one => (one.status === 'fulfilled' ? one.value.value : one.reason.code))
    expect(new Set(outcomes)).toEqual(new Set([2, 'ERR_MESH_UNAVAILABLE']))
  })

  it('a process that still reads its files does not count as back', async () => {
    const t = await formed(3, { seed: 9488, options: { persist: 'cache' } })
    const add = (key: string) => mesh(t, 0).counter('hits', { ttl: '1h' }).add(key)
    await t.until(Promise.all(KEYS.map(add)))
    await t.run('1s')
    killAll(t)
    await startAll(t, [0])
    t.diskOf(1).delayMs = 9_000
    await startAll(t, [1])
    const added = await t.until(Promise.allSettled(KEYS.map(add)))
    const outcomes = added.map(one => (one.status === 'fulfilled' ? one.value.value : one.reason.code))
    expect(new Set(outcomes)).toEqual(new Set([2, 'ERR_MESH_UNAVAILABLE']))
  })

  it('members that were back and then leave are not waited for', async () => {
    const t = await onDisks(4, 9487)
    await write(t, 'value')
    await t.run('1s')
    killAll(t)
    await startAll(t)
    for (const index of [2, 3]) await t.until(mesh(t, index).leave())
    expect(await t.until(mesh(t, 0).counter('hits', { ttl: '1h' }).add('new'))).toMatchObject({ value: 1 })
  })

  it('a value has expired if its TTL has passed meanwhile', async () => {
    const t = await onDisks(2, 9404, { ttl: '10s' })
    await write(t, 'value')
    await t.run('1s')
    killAll(t)
    await t.run('10s')
    await startAll(t)
    expect(await countOf(t, undefined)).toBe(KEYS.length)
  })

  it('keys stay deleted, even if their tombstones are over', async () => {
    const t = await onDisks(3, 9405, {}, { tombstoneTtl: '10s' })
    await write(t, 'value')
    await t.until(products(t, 0).deleteMany(KEYS.slice(0, 100)))
    await t.run('1s')
    killAll(t)
    await t.run('1m')
    await startAll(t)
    expect(await countOf(t, 'value', KEYS.slice(0, 100))).toBe(0)
    expect(await countOf(t, 'value', KEYS.slice(100))).toBe(100)
  })

  it('an old value does not return, even if a tag has removed its successor before that was written', async () => {
    const t = await onDisks(2, 9485)
    await write(t, 'old')
    await t.run('1s')
    const setTagged = (key: string): Promise<unknown> => products(t, 0).set(key, 'new', { tags: ['sale'] })
    await t.until(Promise.all(KEYS.map(setTagged)))
    await t.until(mesh(t, 0).invalidateTag('sale'))
    expect(await countOf(t, undefined)).toBe(KEYS.length)
    await t.run('1s')
    killAll(t)
    await startAll(t)
    expect(await countOf(t, undefined)).toBe(KEYS.length)
  })

  it('an old clear lasts, even if a process hears of a new one while it reads its files', async () => {
    const t = await onDisks(2, 9488, { backups: 0 }, { tombstoneTtl: '10s' })
    await t.until(mesh(t, 0).invalidateTag('first'))
    await write(t, 'value')
    // Each of these seconds is a frame.
    for (let i = 0; i < 20; i++) await t.run('1s')
    await t.until(products(t, 0).clear())
    await t.run('15s')
    killAll(t)
    await startAll(t, [0])
    await t.until(mesh(t, 0).invalidateTag('last'))
    t.diskOf(1).delayMs = 100
    await startAll(t, [1])
    await t.run('8s')
    expect(await countOf(t, undefined)).toBe(KEYS.length)
  })

  it('the values are complete, even if a process had given their partitions away, and tombstones are over', {
    tags: ['long']
  }, async () => {
    const t = await onDisks(3, 9407, {}, { tombstoneTtl: '10s' })
    t.crash(2)
    await t.run('8s')
    const deleted = times(2_000, i => `deleted-${i}`)
    await write(t, 'value', [...KEYS, ...deleted])
    await t.until(products(t, 0).deleteMany(deleted))
    await t.run('2s')
    t.restart(2)
    await t.run('30s')
    killAll(t)
    await startAll(t)
    expect(await countOf(t, 'value')).toBe(KEYS.length)
    expect(await countOf(t, 'value', deleted)).toBe(0)
  })

  it('a partition is complete, even if its new copy was not, and so it is after the next restart', async () => {
    const t = await onDisks(1, 9424)
    await write(t, LARGE, NEIGHBOURS)
    await t.run('1s')
    await startAll(t)
    const bytes = mesh(t, 0).stats().diskBytes
    await t.run('21s')
    while (mesh(t, 0).stats().diskBytes < bytes + 3 * LARGE.length) await t.run('5ms')
    await startAll(t)
    expect(await countOf(t, LARGE, NEIGHBOURS)).toBe(20)
    await write(t, 'new', NEIGHBOURS.slice(0, 1))
    await t.run('1s')
    await startAll(t)
    expect([await countOf(t, 'new', NEIGHBOURS), await countOf(t, LARGE, NEIGHBOURS)]).toEqual([1, 19])
  })

  it('a member with less memory than before keeps what fits', async () => {
    let memory = 1_000_000
    const t = await withProducts(1, 9406, {}, { options: () => ({ persist: 'cache', memory }) })
    await write(t, 'x'.repeat(2_000))
    await t.run('1s')
    killAll(t)
    memory = 200_000
    await startAll(t)
    expect(await countOf(t, 'x'.repeat(2_000))).toSatisfy((count: number) => count > 80 && count < 113)
  })

  it('a full member has all its values again', { tags: ['long'] }, async () => {
    const t = await onDisks(1, 9407, {}, { memory: '2mb' })
    const keys = times(3_000, i => `key-${i}`)
    for (let from = 0; from < keys.length; from += 500) {
      await write(t, 'x'.repeat(1_000), keys.slice(from, from + 500))
      await t.run('1s')
    }
    const evicted = await countOf(t, undefined, keys)
    killAll(t)
    await startAll(t)
    expect(evicted).toBeGreaterThan(0)
    expect(await countOf(t, undefined, keys)).toBe(evicted)
  })
})

it('a process finds all values after all have left in turn', { tags: ['long'] }, async () => {
  const t = await onDisks(3, 9410)
  await write(t, 'value')
  for (const index of [1, 2, 0]) {
    await t.until(mesh(t, index).leave())
    t.crash(index)
  }
  await startAll(t)
  expect(await countOf(t, 'value')).toBe(KEYS.length)
})

it('a process finds all values after all have left in turn, even if the last one has a full disk', {
  tags: ['long']
}, async () => {
  const t = await onDisks(3, 9423)
  t.diskOf(2).bytesMax = 1_000
  await write(t, 'value')
  await t.run('2s')
  // So the others drop what they have given away, before they have written their last frame.
  for (const index of [0, 1]) t.diskOf(index).delayMs = 200
  for (const index of t.meshes.keys()) {
    await t.until(mesh(t, index).leave())
    t.crash(index)
  }
  await startAll(t)
  expect(await countOf(t, 'value')).toBe(KEYS.length)
})

it('a process that leaves writes large values that follow small ones', async () => {
  const t = await onDisks(1, 9425)
  for (const [i, key] of NEIGHBOURS.entries()) await write(t, i % 2 === 0 ? 'small' : LARGE, [key])
  await t.until(mesh(t, 0).leave())
  await startAll(t)
  expect(await countOf(t, LARGE, NEIGHBOURS)).toBe(10)
})

it('changes that were made while all processes left are there too', async () => {
  const t = await onDisks(3, 9417)
  await write(t, 'old')
  const leaving = t.meshes.map(member => member.leave())
  await t.run('30ms')
  const changes = KEYS.slice(0, 50).map(key => watch(t, products<string>(t, 0).set(key, 'new')))
  await t.until(Promise.all(leaving))
  await startAll(t)
  const confirmed = KEYS.slice(0, 50).filter((_, i) => changes[i]?.state === 'fulfilled')
  expect(await countOf(t, 'new', confirmed)).toBe(confirmed.length)
})

describe.each([1, 3])('while all %i processes leave', size => {
  async function withSlowDisks(): Promise<Cluster> {
    const t = await onDisks(size, 9419)
    await write(t, 'old')
    for (const index of t.meshes.keys()) t.diskOf(index).delayMs = 50
    return t
  }

  it('a clear that has begun before lasts', async () => {
    const t = await withSlowDisks()
    const cleared = products(t, 0).clear()
    // Only its own process knows of the clear, and waits for it.
    const leaving = t.meshes.map((member, index) => (index === 0 ? member.leave() : cleared.then(() => member.leave())))
    await t.until(Promise.all([cleared, ...leaving]))
    await startAll(t)
    expect(await countOf(t, 'old')).toBe(0)
  })

  it.each([0, 3, 5, 30])('a clear fails if it begins after %i ms, because no disk would get it', async afterMs => {
    const t = await withSlowDisks()
    const leaving = t.meshes.map(member => member.leave())
    await t.run(afterMs)
    const cleared = watch(t, products(t, 0).clear())
    await t.until(Promise.all(leaving))
    await t.run('1s')
    expect(cleared.state).toBe('rejected')
  })
})

it.each([9456, 9458, 9461])(
  'no process evicts while all leave, though none has capacity for all values (%i)',
  { tags: ['long'] },
  async seed => {
    const t = await onDisks(4, seed, {}, { memory: '2mb' })
    await write(
      t,
      'x'.repeat(1_000),
      times(2_500, i => `key-${i}`)
    )
    await t.run('1s')
    await t.until(Promise.all(t.meshes.map(member => member.leave())))
    expect(t.meshes.map(member => member.stats().evictionsTotal)).toEqual([0, 0, 0, 0])
  }
)

it('no process evicts while all leave and one of them has a slow update', { tags: ['long'] }, async () => {
  const t = await onDisks(4, 9456, {}, { memory: '2mb' })
  await write(
    t,
    'x'.repeat(1_000),
    times(2_500, i => `key-${i}`)
  )
  await t.run('1s')
  watch(
    t,
    products(t, 0).update('slow', () => t.sleep('2s'))
  )
  await t.until(Promise.all(t.meshes.map(member => member.leave())))
  expect(t.meshes.map(member => member.stats().evictionsTotal)).toEqual([0, 0, 0, 0])
})

it('a first process without files fetches no records of others that are still beginning their new files', async () => {
  const t = await onDisks(4, 9487, {}, { memory: '200kb' })
  await write(t, 'x'.repeat(1_200))
  await t.run('2s')
  killAll(t)
  t.diskOf(0).removeFiles()
  await startAll(t, [0])
  const usedBy = vi.spyOn(SimDisk.prototype, 'usedBy')
  for (const index of [1, 2, 3]) t.restart(index)
  const slowly = t.sleep('2s')
  for (const { value: disk } of usedBy.mock.results) {
    const { begin } = disk
    disk.begin = () => slowly.then(begin)
  }
  await t.run('8s')
  expect(await countOf(t, 'x'.repeat(1_200))).toBe(KEYS.length)
})

it('a member gives up its open file if that was removed just before it leaves', async () => {
  const usedBy = vi.spyOn(SimDisk.prototype, 'usedBy')
  const t = await onDisks(1, 9488)
  const discard = vi.spyOn(usedBy.mock.results.at(-1)!.value as Disk, 'discard')
  t.diskOf(0).removeFiles()
  await t.until(mesh(t, 0).leave())
  expect(discard).toHaveBeenCalled()
})

/** The last member has new values. A process with old values in its orphaned files starts while it leaves. */
async function replaceLast(
  filesAge: '1m' | '6m',
  { diskMs = 0, runMs = 8_000, ...options }: { diskMs?: number; runMs?: number; timeout?: '5s' }
) {
  const t = await onDisks(3, 9484)
  await write(t, 'old')
  for (const index of [0, 2]) await t.until(mesh(t, index).leave())
  await t.until(products(t, 1).setMany(KEYS.map(key => [key, 'new'] as const)))
  await t.run(filesAge)
  watch(
    t,
    products(t, 1).getOrSet('slow', () => t.sleep('2s'))
  )
  await t.run(5)
  const leaving = watch(t, mesh(t, 1).leave(options))
  await t.run(300)
  t.diskOf(0).delayMs = diskMs
  t.restart(0)
  await t.run(runMs)
  return { t, leaving }
}

/** Member 1 has the new values, and blocks just when member 0 takes its partitions. */
async function expectNothingOldDuringBlock(t: Cluster): Promise<void> {
  for (let ms = 0; ms < 8_000 && t.partsOf(0).membership.self.weight === 0; ms++) await t.run(1)
  t.pause(1)
  void t.sleep('2s').then(() => t.resume(1))
  expect(await countOf(t, 'old')).toBe(0)
  await t.run('3s')
  expect(await countOf(t, 'new')).toBe(KEYS.length)
}

it('a process with orphaned files of an earlier mesh serves no old values while the previous primary blocks', async () => {
  const t = await onDisks(2, 9485)
  await write(t, 'old')
  await t.run('2s')
  killAll(t)
  await startAll(t, [1])
  await t.until(products(t, 1).setMany(KEYS.map(key => [key, 'new'] as const)))
  t.restart(0)
  await expectNothingOldDuringBlock(t)
})

it('a process that has come back late trusts its copies again in a later takeover', async () => {
  const t = await onDisks(2, 9487)
  await write(t, 'value')
  await t.run('2s')
  killAll(t)
  await startAll(t, [1])
  await startAll(t, [0])
  watch(t, mesh(t, 1).leave())
  for (let ms = 0; ms < 3_000 && t.partsOf(0).topology.dataMembers().length > 1; ms++) await t.run(1)
  t.pause(1)
  expect(await countOf(t, 'value')).toBe(KEYS.length)
})

describe('the last member', () => {
  it.each([
    ['waits for others', '1m', {}],
    ['reads its files slowly', '6m', { diskMs: 1_000 }],
    ['has old files, also with a short deadline', '6m', { timeout: '5s' }]
  ] as const)('hands its records to a successor that %s', { tags: ['long'] }, async (_, filesAge, options) => {
    const { t } = await replaceLast(filesAge, options)
    await t.run('20s')
    expect(await countOf(t, 'new')).toBe(KEYS.length)
  })

  it('may block while it hands over, and its successor serves no old values', { tags: ['long'] }, async () => {
    const { t } = await replaceLast('1m', { runMs: 0 })
    await expectNothingOldDuringBlock(t)
  })

  it('waits for its successor no longer than a deadline that was given', async () => {
    const { leaving } = await replaceLast('1m', { diskMs: 9_000, timeout: '5s' })
    expect(leaving.state).toBe('fulfilled')
  })

  it('waits for its successor for at most 25 s by default', async () => {
    const { t, leaving } = await replaceLast('1m', { diskMs: 9_000 })
    await t.run('16s')
    expect(leaving.state).toBe('pending')
    await t.run('2s')
    expect(leaving.state).toBe('fulfilled')
  })
})

it('a process with orphaned files begins no value anew that is on the disks of members that have just left', {
  tags: ['long']
}, async () => {
  const t = await onDisks(5, 9486)
  await t.until(mesh(t, 4).leave())
  await write(t, 'old')
  await t.run('6m')
  const { topology } = t.partsOf(0)
  const slow = times(100, i => `slow-${i}`).find(
    key => topology.primaryOf(topology.partitionOf('products', encodeKey(key, ''))) === topology.self
  )
  watch(
    t,
    products(t, 0).getOrSet(slow as string, () => t.sleep('2s'))
  )
  await t.run(5)
  for (const index of [0, 1, 2, 3]) watch(t, mesh(t, index).leave())
  await t.run(300)
  await startAll(t, [4])
  const updates = await t.until(Promise.allSettled(KEYS.map(key => products(t, 4).update(key, old => old ?? 'anew'))))
  expect(updates.filter(one => one.status === 'fulfilled' && one.value === 'anew')).toHaveLength(0)
})

it('orphaned files bring no deleted value back after a newcomer has replaced a member with empty partitions', {
  tags: ['long']
}, async () => {
  const t = await withProducts(3, 9483, {}, { newIds: true, options: { persist: 'cache', tombstoneTtl: '20s' } })
  const keys = times(3_000, i => `key-${i}`)
  await t.until(mesh(t, 0).leave())
  await t.until(products(t, 1).setMany(keys.map(key => [key, 'old'] as const)))
  await t.until(mesh(t, 2).leave())
  await t.until(products(t, 1).deleteMany(keys))
  await t.run('60s')
  t.restart(0)
  await t.until(mesh(t, 0).ready())
  await t.until(mesh(t, 1).leave())
  await t.run('3s')
  killAll(t)
  await startAll(t, [0, 2])
  expect(await countOf(t, 'old', keys)).toBe(0)
})

it('orphaned files bring no deleted value back after a rolling deploy, even into an empty partition', {
  tags: ['long']
}, async () => {
  const t = await onDisks(3, 9480, {}, { tombstoneTtl: '20s' })
  await write(t, 'old')
  await t.until(mesh(t, 2).leave())
  await t.until(products(t, 0).deleteMany(KEYS))
  await t.run('40s')
  for (const index of [0, 1]) {
    await t.until(mesh(t, index).leave())
    await startAll(t, [index])
  }
  killAll(t)
  await startAll(t)
  expect(await countOf(t, 'old')).toBe(0)
})

it('an empty partition keeps two backups of its deletes, if the values had two', { tags: ['long'] }, async () => {
  const t = await onDisks(4, 9484, { backups: 2 }, { tombstoneTtl: '20s' })
  await write(t, 'old')
  await t.until(mesh(t, 3).leave())
  await t.until(products(t, 0).deleteMany(KEYS))
  await t.run('40s')
  await t.until(mesh(t, 0).leave())
  await startAll(t, [0])
  killAll(t)
  await startAll(t, [0, 3])
  expect(await countOf(t, 'old')).toBe(0)
})

it('a member is safe to stop only when the deletes of its empty partitions have a backup again', async () => {
  const t = await onDisks(4, 9485, {}, { tombstoneTtl: '20s' })
  await write(t, 'old')
  await t.until(mesh(t, 3).leave())
  await t.until(products(t, 0).deleteMany(KEYS))
  await t.run('40s')
  t.crash(2)
  while (t.partsOf(1).topology.table().ids.length > 2) await t.run(10)
  await t.run(100)
  expect(mesh(t, 1).health().safeToStop.ok).toBe(false)
  await t.run('1s')
  expect(mesh(t, 1).health().safeToStop.ok).toBe(true)
})

it('values without backups come back with late members, also into partitions that were empty', {
  tags: ['long']
}, async () => {
  const t = await onDisks(3, 9482, { backups: 0 })
  await write(t, 'old')
  await t.until(products(t, 0).clear())
  await t.run('3s')
  await t.until(mesh(t, 2).leave())
  await startAll(t, [2])
  await write(t, 'new')
  const others = times(2_000, i => `other-${i}`)
  await write(t, 'other', others)
  await t.until(products(t, 0).clear({ prefix: 'other' }))
  await t.run('3s')
  killAll(t)
  for (const index of [0, 1, 2]) await startAll(t, [index])
  expect(await countOf(t, 'new')).toBe(KEYS.length)
})

it('counters go on', async () => {
  const start = (member: Mesh): unknown => member.counter('visits', { ttl: '1h' })
  const t = await formed(2, { seed: 9418, start, options: { persist: 'cache' } })
  const visits = (index: number): Counter => mesh(t, index).counter('visits', { ttl: '1h' })
  await t.until(visits(0).add('home', 100))
  await t.run('1s')
  await startAll(t)
  expect(await t.until(visits(1).get('home'))).toBe(100)
})

it('the files of a process are void if the mesh has gone on without it', async () => {
  // The only tombstones die with member 1. Member 0 would bring the deleted values back.
  const t = await onDisks(3, 9411, { backups: 0 })
  // Its files have frames from before the mesh began.
  await startAll(t)
  const keys = keysOf(t, 0, 20)
  await write(t, 'value', keys)
  await t.run('2s')
  t.crash(0)
  await t.run('8s')
  await t.until(products(t, 1).deleteMany(keys))
  t.crash(1)
  await t.run('8s')
  await startAll(t, [0])
  expect(await countOf(t, 'value', keys)).toBe(0)
})

describe('a process that is late for a start of all', () => {
  /** Only member 0 has the keys. The others start without it. */
  async function lateFor(seed: number): Promise<{ t: Cluster; keys: string[] }> {
    const t = await onDisks(3, seed, { backups: 0 }, { tombstoneTtl: '1m' })
    const keys = keysOf(t, 0, 20)
    await write(t, 'value', keys)
    await t.run('2s')
    killAll(t)
    await t.run('2m')
    await startAll(t, [1, 2])
    return { t, keys }
  }

  it('brings its values along', async () => {
    const { t, keys } = await lateFor(9414)
    await t.run('30s')
    await startAll(t, [0])
    expect(await countOf(t, 'value', keys)).toBe(keys.length)
  })

  it('brings no value back after the mesh has forgotten a clear', async () => {
    const { t, keys } = await lateFor(9415)
    await t.until(products(t, 1).clear())
    await t.run('70s')
    await startAll(t, [0])
    expect(await countOf(t, 'value', keys)).toBe(0)
  })

  it('is not too late while the first process waits for minMembers', async () => {
    const t = await onDisks(3, 9417, { backups: 0 }, { tombstoneTtl: '30s', minMembers: 2 })
    await write(t, 'value')
    await t.run('2s')
    killAll(t)
    await startAll(t, [0])
    await t.run('40s')
    await startAll(t, [1])
    await startAll(t, [2])
    expect(await countOf(t, 'value')).toBe(KEYS.length)
  })

  it.each([0, 1_200])(
    'is not too late because the first clock is behind (disk: %i ms)',
    { tags: ['long'] },
    async delayMs => {
      const t = await onDisks(3, 9416, { backups: 0 }, { tombstoneTtl: '30s' })
      const keys = keysOf(t, 0, 20)
      await write(t, 'value', keys)
      await t.run('2s')
      killAll(t)
      t.diskOf(2).removeFiles()
      t.restart(2, { clockAheadMs: -40_000 })
      await t.run('4s')
      // Its files move the clock of the mesh ahead.
      await startAll(t, [1])
      t.diskOf(0).delayMs = delayMs
      await startAll(t, [0])
      t.diskOf(0).delayMs = 0
      await t.run('3s')
      expect(await countOf(t, 'value', keys)).toBe(keys.length)
    }
  )
})

it('a process that crashes soon after a start of all does not read its older files again', async () => {
  const t = await onDisks(3, 9413)
  await write(t, 'value')
  // Each of these seconds is a frame.
  await t.run('60s')
  killAll(t)
  await startAll(t)
  t.crash(0)
  t.diskOf(0).delayMs = 500
  await startAll(t, [0])
  await t.run('8s')
  expect(mesh(t, 1).members.map(({ weight }) => weight)).toEqual([1, 1, 1])
})

it('files count, even if a process without files starts first, and takes up the time at which the old mesh began', async () => {
  const t = await onDisks(3, 9412)
  const beganMs = t.now
  await write(t, 'value')
  await t.run('10s')
  killAll(t)
  t.diskOf(2).removeFiles()
  t.restart(2, { clockAheadMs: beganMs - t.now })
  await t.run('4s')
  expect(mesh(t, 2).stats().primaryPartitions).toBeGreaterThan(0)
  await startAll(t, [0, 1])
  expect(await countOf(t, 'value')).toBe(KEYS.length)
})

it('a process that comes back into a running mesh closes its old files, and writes new ones', async () => {
  const t = await onDisks(2, 9421)
  await write(t, 'value')
  await t.run('2s')
  t.crash(0)
  await t.run('5s')
  t.restart(0)
  await t.run('10s')
  expect(mesh(t, 0).stats().diskBytes).toBeGreaterThan(0)
})

it('versions rise, even if the clock of the machine is behind after each restart', async () => {
  const t = await onDisks(1, 9414)
  const versions: string[] = []
  for (let start = 0; start < 8; start++) {
    versions.push(await t.until(products(t, 0).set('lamp', start)))
    await t.run('1s')
    t.restart(0)
    await t.run('100ms')
  }
  expect(versions).toEqual([...versions].sort())
})

it('a crash loop does not move the clock further and further ahead', async () => {
  const t = await onDisks(1, 9481)
  const leadMs = (): number => t.partsOf(0).meshClock.now() - t.now
  const beforeMs = leadMs()
  for (let start = 0; start < 25; start++) {
    t.restart(0, { clockAheadMs: 0 })
    await t.until(new Promise(resolve => mesh(t, 0).on('ready', resolve)))
    await t.run('50ms')
  }
  expect(leadMs() - beforeMs).toBeLessThan(23_000)
})

it('two members with the same files share the keys, and agree', { tags: ['all-partitions'] }, async () => {
  const t = await onDisks(2, 9415)
  await write(t, 'value')
  await t.run('2s')
  killAll(t)
  t.copyFiles(0, 1)
  await startAll(t)
  for (const member of t.meshes) expect(member.stats().primaryPartitions).toBeGreaterThan(1_500)
  expect(await countOf(t, 'value')).toBe(KEYS.length)
})

it('a loss of power takes only the changes of the last second', async () => {
  const t = await onDisks(1, 9412)
  await write(t, 'value')
  await t.run('1s')
  t.losePower(0)
  await startAll(t)
  expect(await countOf(t, 'value')).toBe(KEYS.length)
})

it('nothing of a cache with persist: false comes back', async () => {
  const t = await onDisks(2, 9413, { persist: false })
  await write(t, 'secret')
  await t.run('3s')
  killAll(t)
  await startAll(t)
  expect(await countOf(t, undefined)).toBe(KEYS.length)
})

it('the files lose a cache that is declared again with persist: false', async () => {
  let persist = true
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', persist })
  const t = await formed(1, { seed: 9416, start, options: { persist: 'cache' } })
  await write(t, 'secret')
  await t.run('2s')
  persist = false
  await startAll(t)
  expect(await countOf(t, 'secret')).toBe(KEYS.length)
  await t.run('40s')
  persist = true
  await startAll(t)
  expect(await countOf(t, undefined)).toBe(KEYS.length)
})

it.each([
  { who: 'the member itself', index: 0 },
  { who: 'a member without keys', index: 1 }
])('deleted values stay deleted after $who has switched to persist: false', async ({ index }) => {
  let persist = true
  const start = (member: Mesh, own: number): unknown =>
    own === index && member.cache('products', { ttl: '1h', persist })
  const options = (own: number): MemberOptions => (own === 0 ? { persist: 'cache' } : { weight: 0 })
  const t = await formed(2, { seed: 9487, start, options })
  await t.until(products(t, index).setMany(KEYS.map(key => [key, 'secret'] as const)))
  await t.run('2s')
  persist = false
  await startAll(t, [index])
  await t.until(products(t, index).deleteMany(KEYS))
  await t.run('1s')
  killAll(t)
  await startAll(t)
  expect(await countOf(t, undefined)).toBe(KEYS.length)
})

it('files from before persist: false bring no deleted value into a mesh that serves', async () => {
  let persist = true
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', persist })
  const t = await formed(2, { seed: 9488, start, options: { persist: 'cache' } })
  await write(t, 'secret')
  await t.run('2s')
  t.crash(1)
  persist = false
  await startAll(t, [0])
  await t.until(products(t, 0).deleteMany(KEYS))
  await t.run('40s')
  await startAll(t, [0])
  await startAll(t, [1])
  expect(await countOf(t, undefined)).toBe(KEYS.length)
})

it('orphaned files bring no deleted value back when a deploy returns to their version', async () => {
  let version = 1
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', version })
  const t = await formed(3, { seed: 9490, start, options: { persist: 'cache' } })
  await write(t, 'old')
  await t.run('2s')
  t.crash(2)
  version = 2
  for (const indices of [[0], [1], [0], [1], [0, 1]]) await startAll(t, indices)
  await t.until(products(t, 0).deleteMany(KEYS))
  version = 1
  await startAll(t, [2])
  expect((await t.until(products(t, 2).getMany(KEYS))).filter(Boolean)).toEqual([])
})

it('the first reads after a restart see the changes of a member that has served alone in between', async () => {
  const t = await onDisks(3, 9491)
  await write(t, 'old')
  await t.run('3s')
  killAll(t)
  await startAll(t, [0])
  await write(t, 'new')
  await t.run('3s')
  for (const index of t.meshes.keys()) t.restart(index)
  await t.until(Promise.all(t.meshes.map(member => member.ready())))
  expect(await countOf(t, 'new')).toBe(KEYS.length)
})

it('a maxBytes below the stored values of one cache costs no value of another one', async () => {
  let maxBytes = 1e9
  const start = (member: Mesh): unknown => [
    member.cache('products', { ttl: '1h' }),
    member.cache('pages', { ttl: '1h', maxBytes })
  ]
  const t = await formed(1, { seed: 9492, start, options: { persist: 'cache' } })
  await write(t, 'kept')
  await t.until(
    mesh(t, 0)
      .cache('pages')
      .setMany(KEYS.map(key => [key, 'x'.repeat(5_000)]))
  )
  await t.run('3s')
  maxBytes = 4_000
  await startAll(t)
  expect(await countOf(t, 'kept')).toBe(KEYS.length)
})

it('a cache with persist: false is not written once a process with other options has left', async () => {
  const start = (member: Mesh, index: number): unknown =>
    index > 0 && member.cache('products', { ttl: '1h', persist: index === 2 })
  const options = (index: number): MemberOptions => (index === 0 ? { persist: 'cache' } : { weight: 0 })
  const t = await formed(3, { seed: 9489, start, options })
  // So its declaration is the last one.
  await startAll(t, [2])
  await t.until(mesh(t, 2).leave())
  await t.until(products(t, 1).set('lamp', 'secret'))
  await t.run('2s')
  killAll(t)
  await startAll(t, [0])
  expect(mesh(t, 0).stats().records).toBe(0)
})

describe('a disk', () => {
  /** The highest size of the files within this time. */
  async function mostBytes(t: Cluster, seconds: number): Promise<number> {
    let most = 0
    for (let i = 0; i < seconds; i++) {
      await t.run('1s')
      most = Math.max(most, mesh(t, 0).stats().diskBytes)
    }
    return most
  }

  it('that is slow delays no takeover after the files have turned out to be void', async () => {
    const t = await onDisks(4, 9485)
    await write(t, 'old')
    await t.until(mesh(t, 3).leave())
    t.diskOf(3).delayMs = 8_000
    const undo = vi.spyOn(Replay.prototype, 'undo')
    t.restart(3)
    // The member opens its files, and reads one frame. It needs a second one if the first is from before the members had
    // agreed on the time at which they began to serve.
    await t.run('17s')
    if (undo.mock.calls.length === 0) await t.run('8s')
    expect(undo).toHaveBeenCalled()
    t.crash(2)
    await t.until(Promise.all(KEYS.map(key => products<string>(t, 0).update(key, old => `${old}er`))))
    // The start must keep the copies that have arrived meanwhile.
    await t.run('20s')
    t.crash(1)
    expect(await countOf(t, 'older')).toBe(KEYS.length)
  })

  it('rests again after a tag has removed more new values of a partition than a part can name', async () => {
    const t = await onDisks(1, 9490)
    const keys = keysOfOnePartition('sim', 'products', 65)
    const bytesInTenSeconds = async (): Promise<number> => {
      await t.run('2s')
      const before = mesh(t, 0).stats().diskBytes
      await t.run('10s')
      return mesh(t, 0).stats().diskBytes - before
    }
    const atRest = await bytesInTenSeconds()
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'new', { tags: ['sale'] }])))
    await t.until(products(t, 0).invalidateTag('sale'))
    expect(await countOf(t, undefined, keys)).toBe(keys.length)
    expect(await bytesInTenSeconds()).toBeLessThan(2 * atRest)
  })

  it('that is too small is filled once and not again, until there is space', async () => {
    const warnings: string[] = []
    const log = { ...noLog, warn: (_: unknown, text: string) => void warnings.push(text) }
    const t = await onDisks(1, 9419, {}, { log })
    t.diskOf(0).bytesMax = 100_000
    await write(t, 'x'.repeat(1_000))
    await t.run('2s')
    expect(await mostBytes(t, 180)).toBe(0)
    expect(warnings).toEqual([
      expect.stringMatching(/^this member cannot write its files in .*no space.* 17 MB are free/)
    ])
    t.diskOf(0).bytesMax = 20_000_000
    expect(await mostBytes(t, 65)).toBeGreaterThan(200_000)
    killAll(t)
    await startAll(t)
    expect(await countOf(t, 'x'.repeat(1_000))).toBe(KEYS.length)
  })

  it('that turns read-only keeps old values, so the process warns, and replaces them as soon as it can', async () => {
    const usedBy = vi.spyOn(SimDisk.prototype, 'usedBy')
    const t = await onDisks(1, 9426)
    const disk: Disk = usedBy.mock.results[0]?.value
    usedBy.mockRestore()
    const warnings: string[] = []
    mesh(t, 0).on('warning', ({ message }) => warnings.push(message))
    await write(t, 'old')
    await t.run('2s')
    const refusals = (['append', 'discard'] as const).map(call => vi.spyOn(disk, call).mockRejectedValue('EROFS'))
    await write(t, 'new')
    await t.run('2m')
    expect(warnings).toEqual([expect.stringMatching(/EROFS.* may bring old values back: delete them/)])
    for (const refusal of refusals) refusal.mockRestore()
    await t.run('62s')
    killAll(t)
    await startAll(t)
    expect(await countOf(t, 'new')).toBe(KEYS.length)
  })

  it('that hangs in a read delays the start by one deadline only', async () => {
    const t = await onDisks(1, 9420)
    await write(t, LARGE, NEIGHBOURS)
    await t.run('2s')
    killAll(t)
    t.diskOf(0).delayMs = 500
    t.restart(0)
    await t.run('4s')
    t.diskOf(0).delayMs = 60_000
    await t.run('15s')
    expect(mesh(t, 0).health().ready.ok).toBe(true)
  })

  it('whose files are removed or taken over gets them again at once', async () => {
    const t = await onDisks(1, 9422)
    await write(t, 'value')
    await t.run('2s')
    t.diskOf(0).removeFiles()
    await t.run('3s')
    killAll(t)
    await startAll(t)
    expect(await countOf(t, 'value')).toBe(KEYS.length)
  })

  it.each([
    { timeout: '30s', isInTime: true },
    { timeout: '2s', isInTime: false }
  ] as const)('that is slow gets the $deadline of a leave, and a warning tells if that is too short', async o => {
    const warnings: string[] = []
    const log = { ...noLog, warn: (_: unknown, text: string) => void warnings.push(text) }
    const t = await onDisks(1, 9426, {}, { log })
    t.diskOf(0).delayMs = 200
    await write(t, LARGE, NEIGHBOURS)
    await t.until(mesh(t, 0).leave({ timeout: o.timeout }))
    expect(warnings).toEqual(o.isInTime ? [] : [expect.stringContaining('give leave() a longer timeout')])
    t.diskOf(0).delayMs = 0
    await startAll(t)
    expect((await countOf(t, LARGE, NEIGHBOURS)) === NEIGHBOURS.length).toBe(o.isInTime)
  })

  /** The records of these tests take 2 MB. */
  const BYTES_MAX = 28_000_000

  it('that never catches up does not fill, and keeps the values that have not changed', {
    tags: ['long']
  }, async () => {
    const t = await onDisks(1, 9427)
    const busy = times(20, i => `busy-${i}`)
    await write(t, 'value')
    await t.run('30s')
    t.diskOf(0).delayMs = 50
    for (let i = 0; i < 50; i++) {
      await write(t, LARGE, busy)
      await t.run('500ms')
      expect(mesh(t, 0).stats().diskBytes).toBeLessThan(BYTES_MAX)
    }
    expect(mesh(t, 0).stats().diskLagMs).toBeGreaterThan(20_000)
    t.diskOf(0).delayMs = 0
    await startAll(t)
    await t.run('5s')
    expect([await countOf(t, 'value'), await countOf(t, LARGE, busy)]).toEqual([KEYS.length, busy.length])
  })

  it('does not fill if each process lives only for seconds', { tags: ['long'] }, async () => {
    const t = await onDisks(1, 9428)
    await write(t, 'value')
    for (let life = 0; life < 4; life++) {
      for (let i = 0; i < 4; i++) {
        await write(t, LARGE, NEIGHBOURS)
        await t.run('1s')
      }
      await startAll(t)
    }
    expect(mesh(t, 0).stats().diskBytes).toBeLessThan(BYTES_MAX)
    expect([await countOf(t, 'value'), await countOf(t, LARGE, NEIGHBOURS)]).toEqual([KEYS.length, NEIGHBOURS.length])
  })

  it('has few frames after a long idle time, and a start does not sweep the store for each of them', {
    tags: ['long']
  }, async () => {
    const t = await onDisks(1, 9429)
    // With so much waste, minutes do what takes hours otherwise.
    for (let i = 0; i < 9; i++) {
      await write(t, LARGE, NEIGHBOURS)
      await t.run('1s')
    }
    // In one long run, the simulator would let the member sleep.
    for (let i = 0; i < 70; i++) await t.run('10s')
    expect(mesh(t, 0).stats().diskBytes).toBeLessThan(3_000_000)
    const expire = vi.spyOn(Store.prototype, 'expire')
    t.restart(0)
    while (mesh(t, 0).state !== 'ready') await t.run('1s')
    const sweeps = expire.mock.calls.length
    expire.mockRestore()
    expect(sweeps).toBeLessThan(30)
    expect(await countOf(t, LARGE, NEIGHBOURS)).toBe(NEIGHBOURS.length)
  })

  it('that has hung at the start gets new files as soon as it answers', async () => {
    const t = await onDisks(1, 9420)
    await write(t, 'old')
    await t.run('2s')
    killAll(t)
    t.diskOf(0).delayMs = 12_000
    t.restart(0)
    await t.run('15s')
    t.diskOf(0).delayMs = 0
    await write(t, 'new')
    await t.run('15s')
    killAll(t)
    await startAll(t)
    expect(await countOf(t, 'new')).toBe(KEYS.length)
  })

  it('that never completes one read gets new files all the same', async () => {
    const t = await onDisks(1, 9420)
    const disk = t.diskOf(0)
    const usedBy = disk.usedBy.bind(disk)
    const all = { [Symbol.asyncIterator]: () => ({ next: () => new Promise<never>(() => {}) }) }
    const open = async () => ({ all, latest: all })
    vi.spyOn(disk, 'usedBy').mockImplementationOnce(process => ({ ...usedBy(process), open }))
    t.restart(0)
    await t.run('15s')
    await write(t, 'new')
    await t.run('2s')
    killAll(t)
    await startAll(t)
    expect(await countOf(t, 'new')).toBe(KEYS.length)
  })

  it('that hangs does not keep a member from its start', async () => {
    const t = await onDisks(1, 9420)
    await write(t, 'value')
    await t.run('2s')
    killAll(t)
    t.diskOf(0).delayMs = 60_000
    t.restart(0)
    await t.run('30s')
    expect(mesh(t, 0).health().ready.ok).toBe(true)
  })
})

it.each([1, 2])(
  'values are back after deploys have replaced a version, beside a cache with %i backups',
  { tags: ['long'] },
  async backups => {
    let version = 1
    const start = (member: Mesh): void => {
      member.cache('products', { ttl: '1h', version })
      member.cache('pages', { ttl: '1h', backups })
    }
    const t = await formed(3, { seed: 9488, start, options: { persist: 'cache' } })
    const kept = NEIGHBOURS.slice(2)
    const [deleted = '', tagged = ''] = NEIGHBOURS
    await write(t, 'old', NEIGHBOURS)
    await t.until(
      mesh(t, 0)
        .cache('pages')
        .setMany(keysOfOnePartition('sim', 'pages', 1).map(key => [key, 'page']))
    )
    version = 2
    // After the second deploy, no process has heard a declaration of the old version.
    for (const index of [0, 1, 2, 0, 1, 2]) {
      await t.until(mesh(t, index).leave())
      t.restart(index)
      await t.run('2s')
    }
    await write(t, 'new', kept)
    // A second backup for the old version's tombstone would lack the values, and know that a later one was purged.
    await t.until(products(t, 0).delete(deleted))
    await t.until(products(t, 0).set(tagged, 'new', { tags: ['sale'] }))
    await t.until(products(t, 0).invalidateTag('sale'))
    await t.run('3s')
    killAll(t)
    await startAll(t)
    expect(await countOf(t, 'new', kept)).toBe(kept.length)
  }
)

it('values without backups that are older than an invalidated one are back after each restart', {
  tags: ['long']
}, async () => {
  const t = await withProducts(4, 2, { backups: 0 }, { options: { persist: 'cache' }, newIds: true })
  const pairs = times(16, partition => keysOfOnePartition('sim', 'products', 2, partition) as [string, string])
  const kept = pairs.map(([key]) => key)
  await write(t, 'kept', kept)
  await t.until(Promise.all(pairs.map(([, key]) => products(t, 0).set(key, 'offer', { tags: ['sale'] }))))
  await t.run('2s')
  await t.until(products(t, 0).invalidateTag('sale'))
  await t.run('3s')
  // The members take their weight one after the other, so a partition may leave its member and come back at once.
  for (let restart = 0; restart < 2; restart++) {
    killAll(t)
    await startAll(t)
  }
  expect(await countOf(t, 'kept', kept)).toBe(kept.length)
})

it('full members drop no partition for the writes that have waited for their restart', { tags: ['long'] }, async () => {
  const options = (index: number): MemberOptions => (index === 0 ? { weight: 0 } : { persist: 'cache', memory: '1mb' })
  const t = await withProducts(4, 9457, {}, { options })
  const writeMany = (round: number) =>
    write(
      t,
      'x'.repeat(1_000),
      times(100, i => `key ${round} ${i}`)
    )
  for (let round = 0; round < 20; round++) await writeMany(round)
  await t.run('2s')
  for (const index of [1, 2, 3]) t.crash(index)
  await t.run('1s')
  for (const index of [1, 2, 3]) t.restart(index)
  await writeMany(20)
  await t.run('3s')
  expect(t.meshes.map(member => member.stats().backupPartitionsDroppedTotal)).toEqual([0, 0, 0, 0])
})

it('the long keys of many evicted records reach a backup and the disk in small frames', {
  tags: ['long']
}, async () => {
  const t = await formed(3, { seed: 9530, options: index => (index === 0 ? { weight: 0 } : { persist: 'cache' }) })
  mesh(t, 0).cache('products', { ttl: '1h' })
  await write(
    t,
    'old',
    times(2_000, i => `${i}`.padEnd(1_000))
  )
  await t.run('2s')
  const toDisk = vi.spyOn(DiskFollower.prototype, 'changes')
  const toPeer = vi.spyOn(FrameBuilder.prototype, 'finish')
  t.restart(0)
  mesh(t, 0).cache('products', { ttl: '1h', maxBytes: '10kb' })
  await t.run('2s')
  const dropped = toDisk.mock.results.map(
    ({ value }) => value?.parts.flatMap((part: DiskPart) => part.dropped).length ?? 0
  )
  expect(mesh(t, 1).stats().records).toBeLessThan(20)
  expect(Math.max(...dropped)).toBeLessThan(200)
  expect(Math.max(...toPeer.mock.contexts.map(frame => (frame as FrameBuilder).bytes))).toBeLessThan(400_000)
})

it.each([true, false])(
  'a cache that no process has used for two deploys keeps its persist: %s',
  { tags: ['long'] },
  async persist => {
    const t = await formed(3, { seed: 9489, start: () => {}, options: { persist: 'cache' } })
    const declare = () => mesh(t, 0).cache('lazy', { ttl: '1h', persist })
    await t.until(declare().setMany(NEIGHBOURS.map(key => [key, 'kept'])))
    for (const index of [0, 1, 2, 0, 1, 2]) {
      await t.until(mesh(t, index).leave())
      t.restart(index)
      await t.run('3s')
    }
    killAll(t)
    await startAll(t)
    expect(await t.until(declare().size())).toBe(persist ? NEIGHBOURS.length : 0)
  }
)

it.each([false, true])(
  'deletes reach a replaced version after a start one by one, crashes: %s',
  { tags: ['long'] },
  async hasCrashes => {
    let version = 1
    const start = (member: Mesh) => member.cache('products', { ttl: '1h', version })
    const t = await formed(3, { seed: 9490, start, options: { persist: 'cache' }, newIds: true })
    const keysIn = (cache: string) => times(30, partition => keysOfOnePartition('sim', cache, 1, partition)).flat()
    const keys = keysIn('products')
    // With these records, a log is not empty without the replaced version.
    await t.until(
      mesh(t, 0)
        .cache('pages', { ttl: '1h' })
        .setMany(keysIn('pages').map(key => [key, 'page']))
    )
    await write(t, 'old', keys)
    await t.run('3s')
    killAll(t)
    version = 2
    for (const index of [0, 1, 2]) {
      t.restart(index)
      await t.run('9s')
    }
    await t.until(products(t, 0).deleteMany(keys))
    if (hasCrashes)
      for (const index of [1, 2]) {
        t.crash(index)
        await t.run('8s')
        await startAll(t, [index])
      }
    await t.run('3s')
    killAll(t)
    version = 1
    await startAll(t)
    expect(await countOf(t, 'old', keys)).toBe(0)
  }
)

it.each(['write', 'delete'])('orphaned files undo no %s in a cache beside a replaced version', async change => {
  let version = 1
  const start = (member: Mesh): void => {
    member.cache<string>('products', { ttl: '1h', backups: 2, merge: (a, b) => a.value + b.value })
    member.cache('pages', { ttl: '1h', version })
  }
  const t = await formed(3, { seed: 9493, start, options: { persist: 'cache' }, newIds: true })
  const [page = ''] = keysOfOnePartition('sim', 'pages', 1)
  await t.until(mesh(t, 0).cache('pages').set(page, 'page'))
  await write(t, 'old', NEIGHBOURS)
  await t.until(mesh(t, 2).leave())
  version = 2
  for (const index of [0, 1, 0, 1]) {
    await t.until(mesh(t, index).leave())
    await startAll(t, [index])
  }
  if (change === 'write') await write(t, 'new', NEIGHBOURS)
  else await t.until(products(t, 0).deleteMany(NEIGHBOURS))
  await t.run('3s')
  killAll(t)
  await startAll(t)
  const expected = NEIGHBOURS.map(() => (change === 'write' ? 'new' : undefined))
  expect(await t.until(products(t, 0).getMany(NEIGHBOURS))).toEqual(expected)
})

it('a backup takes no change while it reads its files, and gets it afterwards', async () => {
  const t = await onDisks(2, 9720)
  const key = keyOf(t, 0)
  const { replicator, store } = (mesh(t, 1) as LocalMember).modules
  replicator.replicaHandler.hold()
  await t.until(products(t, 0).set(key, 'new', { backupAcks: 0 }))
  await t.run('1s')
  expect(store.size).toBe(0)
  replicator.replicaHandler.release()
  await t.run('1s')
  expect(store.size).toBe(1)
})

it('many replaced versions cost another cache no value when the processes come back one by one', async () => {
  let version = 1
  const pagesOf = (member: Mesh) => times(12, i => member.cache(`pages-${i}`, { ttl: '1h', backups: 2, version }))
  const start = (member: Mesh): unknown => [member.cache('products', { ttl: '1h' }), pagesOf(member)]
  const t = await formed(3, { seed: 9494, start, options: { persist: 'cache' }, newIds: true })
  await write(t, 'kept', NEIGHBOURS)
  for (const pages of pagesOf(mesh(t, 0)))
    await t.until(pages.setMany(keysOfOnePartition('sim', pages.name, 1).map(key => [key, 'page'])))
  await t.run('3s')
  const ranks = t.partsOf(0).topology.replicasOf(0, 2)
  const indices = ranks.map(id => t.meshes.findIndex(member => member.id === id))
  killAll(t)
  version = 2
  for (const index of indices) await startAll(t, [index])
  t.cut(indices.slice(0, 2), indices.slice(2))
  await t.run('10s')
  t.heal()
  await t.run('10s')
  expect(await countOf(t, 'kept', NEIGHBOURS)).toBe(NEIGHBOURS.length)
})

it('a clear by the last member lasts through a stop that is longer than tombstoneTtl', async () => {
  const t = await onDisks(3, 9495, {}, { tombstoneTtl: '1m' })
  await t.until(
    products(t, 0).setMany(
      KEYS.map(key => [key, 'old']),
      { tags: ['sale'] }
    )
  )
  for (const index of [0, 1]) await t.until(mesh(t, index).leave())
  await t.until(products(t, 2).invalidateTag('sale'))
  await t.until(mesh(t, 2).leave())
  await t.run('2m')
  await startAll(t)
  expect(await countOf(t, 'old')).toBe(0)
})

it('the files keep no replaced value of a copy that was dropped and made again between two of their writes', {
  tags: ['long']
}, async () => {
  // Member 3 has the next release, with one backup.
  const start = (member: Mesh, index: number) => member.cache('products', { ttl: '1h', backups: index === 3 ? 1 : 2 })
  const t = await formed(4, { seed: 9721, start, options: { persist: 'cache' }, newIds: true })
  await t.until(mesh(t, 3).leave())
  // The other keys keep the second backups needed.
  await write(t, 'old', [...KEYS, ...times(2_000, i => `other-${i}`)])
  await t.run('3s')
  t.diskOf(0).delayMs = 10_000
  await write(t, 'old', ['one that takes long'])
  await t.run('1s')
  t.diskOf(0).delayMs = 0
  t.restart(3)
  await t.run('4s')
  await t.until(products(t, 3).setMany(KEYS.map(key => [key, 'new'])))
  await t.until(mesh(t, 3).leave())
  await t.run('15s')
  await startAll(t, [0, 1, 2])
  for (const index of [1, 2]) t.crash(index)
  await t.run('10s')
  expect(await countOf(t, 'old')).toBe(0)
})
