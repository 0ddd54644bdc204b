import { describe, expect, it, vi } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { copy, keysHeldBy, loseLinksTo, storesOf, withoutStreams } from '../../support/copied.ts'
import { errorOf, formed, mesh, products, times, watch } from '../../support/scenario.ts'

withoutStreams()

const declare = (member: Mesh): unknown => member.cache('products', { ttl: '1h', backups: 2, near: false })

/** Five members: 0 is primary of `key`, 1 and 2 are its backups. The backups in `withValue` have its value, 'v1'. */
async function meshWithBackups(seed: number, withValue: readonly number[], start: ClusterOptions['start'] = declare) {
  const t: Cluster = await formed(5, { seed, start })
  const stores = await storesOf(t)
  const [key] = keysHeldBy(t, 1, 0, 1, 2) as [string]
  await t.until(products<string>(t, 3).set(key, 'v1'))
  for (const index of withValue) copy(stores[0] as never, stores[index] as never, key)
  const get = (by: number) => watch(t, products<string>(t, by).getEntry(key))
  return { t, stores, key, get }
}

describe('a read whose primary cannot be reached', () => {
  it('is answered by a backup at once, and the entry says so', async () => {
    const { t, get } = await meshWithBackups(301, [1, 2])
    loseLinksTo(t, 0)
    await t.run(5)
    const reads = [3, 4].map(get)
    await t.run(5)
    expect(reads.map(({ value }) => [value?.value, value?.from])).toEqual(times(2, () => ['v1', 'backup']))
    expect(mesh(t, 3).stats()).toMatchObject({ readsBackupTotal: 1, failoversTotal: 1 })
  })

  it('is answered by the second backup if the first one has no copy', async () => {
    const { t, get } = await meshWithBackups(302, [2])
    loseLinksTo(t, 0)
    await t.run(5)
    const read = get(4)
    await t.run(10)
    expect([read.value?.value, read.value?.from]).toEqual(['v1', 'backup'])
  })

  it('is answered by the second backup if the first one stalls', async () => {
    const { t, get } = await meshWithBackups(306, [1, 2])
    loseLinksTo(t, 0)
    t.pause(1)
    await t.run(5)
    const read = get(4)
    await t.run(120)
    expect([read.value?.value, read.value?.from]).toEqual(['v1', 'backup'])
  })

  it('needs no message if the calling member has a copy itself', async () => {
    const { t, get } = await meshWithBackups(303, [1])
    loseLinksTo(t, 0)
    await t.run(5)
    const servedBefore = mesh(t, 2).stats().requestsServedTotal
    const read = get(1)
    await t.run(0)
    expect([read.value?.value, read.value?.from]).toEqual(['v1', 'backup'])
    expect(mesh(t, 2).stats().requestsServedTotal).toBe(servedBefore)
  })

  it('goes on at a backup if the link is lost during the read', async () => {
    const { t, key, get } = await meshWithBackups(304, [1])
    const read = get(3)
    await t.run(0.1)
    loseLinksTo(t, 0)
    await t.run(10)
    expect([read.value?.value, read.value?.from]).toEqual(['v1', 'backup'])
    const many = watch(t, products<string>(t, 4).getMany([key, key]))
    await t.run(10)
    expect(many.value).toEqual(['v1', 'v1'])
  })

  it('waits for the new primary if no backup has the value', async () => {
    const { t, get } = await meshWithBackups(305, [])
    loseLinksTo(t, 0)
    await t.run(5)
    const read = get(3)
    await t.run('500ms')
    expect(read.state).toBe('pending')
    await t.run('4s')
    expect([read.state, read.value]).toEqual(['fulfilled', undefined])
  })

  it('fails after 5 s if the primary stays in the view, and no relay has links to both', async () => {
    const { t, key } = await meshWithBackups(307, [])
    t.cut([0], [2, 3, 4])
    t.cut([1], [3])
    const beganMs = t.now
    const error = await errorOf(t, products(t, 3).get(key))
    expect(['ERR_MESH_TIMEOUT', 'ERR_MESH_UNAVAILABLE']).toContain(error.code)
    expect(t.now - beganMs).toBeGreaterThanOrEqual(5_000)
  })
})

it('a member that does not know yet that it is primary answers as a backup, before any pause', async () => {
  const { t, get } = await meshWithBackups(308, [])
  vi.spyOn(t.partsOf(0).topology, 'isPrimaryOf').mockReturnValue(false)
  const read = get(3)
  await t.run(19)
  expect([read.value?.value, read.value?.from]).toEqual(['v1', 'backup'])
})

describe('a read whose primary stalls', () => {
  it('is answered by a backup within 250 ms throughout the stall', { tags: ['long'] }, async () => {
    const { t, key } = await meshWithBackups(311, [1, 2])
    // After these reads, both members know how fast the primary usually answers.
    for (const by of [3, 4]) for (const _ of times(20, i => i)) await t.until(products(t, by).get(key))
    t.pause(0)
    const reads: (ReturnType<typeof watch<string | undefined>> & { beganMs: number })[] = []
    for (const round of times(400, i => i)) {
      for (const by of [3, 4]) {
        const read = watch(t, products<string>(t, by).get(key))
        reads.push(Object.assign(read, { beganMs: t.now }))
      }
      await t.run(round < 100 ? 1 : 10)
    }
    await t.run('1s')
    expect(reads.filter(({ value }) => value !== 'v1')).toEqual([])
    expect(Math.max(...reads.map(({ atMs, beganMs }) => atMs - beganMs))).toBeLessThan(250)
    const stats = mesh(t, 3).stats()
    expect(stats.readsHedgedTotal).toBeGreaterThan(0)
    expect(stats.failoversTotal).toBeGreaterThan(250)
    expect(stats.readsBackupTotal).toBe(400)
  })

  it('goes to the primary again after the stall', async () => {
    const { t, key, get } = await meshWithBackups(312, [1])
    t.pause(0)
    const duringStall = times(3, () => get(3))
    await t.run('200ms')
    expect(duringStall.map(({ value }) => value?.from)).toEqual(['backup', 'backup', 'backup'])
    t.resume(0)
    await t.run('100ms')
    expect(await t.until(products(t, 3).getEntry(key))).toMatchObject({ from: 'primary' })
  })
})

describe('a read with a loader', () => {
  /** A mesh whose loader takes 50 ms, and the members that have called it. */
  async function meshWithLoader(seed: number, withValue: readonly number[]) {
    const calls: string[] = []
    const start = (member: Mesh, index: number): unknown =>
      member.cache('products', {
        ttl: '1h',
        backups: 2,
        load: async () => {
          calls.push(`member ${index}`)
          await scenario.t.sleep('50ms')
          return 'loaded'
        }
      })
    const scenario = await meshWithBackups(seed, withValue, start)
    return { ...scenario, calls }
  }

  it('does not load a value that a backup has, although the primary has crashed', async () => {
    const { t, get, calls } = await meshWithLoader(321, [2])
    t.crash(0)
    const reads = times(4, i => get(i % 2 === 0 ? 3 : 4))
    await t.run('1s')
    expect(reads.map(({ value }) => value?.value)).toEqual(['v1', 'v1', 'v1', 'v1'])
    expect(calls).toEqual([])
  })

  it('does not load if the primary crashes and its only backup stalls for 60 ms', { tags: ['long'] }, async () => {
    const calls: string[] = []
    const load = async (key: string) => void calls.push(key)
    const start = (member: Mesh) => member.cache('products', { ttl: '1h', backups: 1, load })
    // After some of these delays, the primary is declared dead while its backup stalls.
    for (const afterMs of times(12, i => 2 * i)) {
      const { t, get } = await meshWithBackups(330 + afterMs, [1], start)
      t.crash(0)
      await t.run(afterMs)
      t.pause(1)
      const reads = [2, 3, 4].map(get)
      await t.run('60ms')
      t.resume(1)
      await t.run('2s')
      expect(reads.map(({ value }) => value?.value)).toEqual(['v1', 'v1', 'v1'])
      expect(calls, `stall after ${afterMs} ms`).toEqual([])
    }
  })

  it('loads once in each process if no backup has a value, and the primary is not replaced in time', async () => {
    const { t, get, calls } = await meshWithLoader(322, [])
    await t.run('5s')
    loseLinksTo(t, 0)
    await t.run(5)
    const reads = [3, 3, 4, 4].map(get)
    await t.run('1s')
    expect(reads.map(({ value }) => [value?.value, value?.from])).toEqual(times(4, () => ['loaded', 'load']))
    expect(calls.toSorted()).toEqual(['member 3', 'member 4'])
  })

  it('loads several keys without the primary with one call of loadMany', async () => {
    const loadMany = vi.fn((keys: readonly string[]) => keys)
    const t = await formed(5, {
      seed: 324,
      start: member => member.cache('products', { ttl: '1h', backups: 2, load: String, loadMany })
    })
    const keys = keysHeldBy(t, 3, 0, 1, 2)
    loseLinksTo(t, 0)
    await t.run(5)
    expect(await t.until(Promise.all(keys.map(key => products(t, 3).get(key))))).toEqual(keys)
    expect([mesh(t, 3).stats().loadsUnstoredTotal, loadMany.mock.calls.length]).toEqual([3, 1])
  })

  it('waits a moment for the primary if each caller brings its own loader', async () => {
    const { t, key } = await meshWithBackups(323, [])
    loseLinksTo(t, 0)
    await t.run(5)
    const ownLoad = products<string>(t, 3).getOrSet(key, () => 'own')
    const read = watch(t, ownLoad)
    await t.run(20)
    expect(read.state).toBe('pending')
    await t.run('3s')
    expect([read.value, mesh(t, 3).stats().loadsUnstoredTotal]).toEqual(['own', 1])
  })
})

describe('a member that has seen a value', () => {
  it('gets no older value from a backup', async () => {
    const { t, stores, key, get } = await meshWithBackups(331, [1])
    await t.until(products<string>(t, 3).set(key, 'v2'))
    await t.until(products<string>(t, 4).get(key))
    loseLinksTo(t, 0)
    await t.run(5)
    const reads = [2, 3, 4].map(get)
    await t.run('100ms')
    // Member 2 has not seen v2, so it may get the older value.
    expect(reads.map(({ value, state }) => value?.value ?? state)).toEqual(['v1', 'pending', 'pending'])
    // No other member has v2, so the new primary decides.
    await t.run('4s')
    expect(reads.slice(1).map(({ value }) => value?.from)).toEqual(['primary', 'primary'])
    expect(stores).toHaveLength(5)
  })

  it('gets no older value from a backup than getMany has read', async () => {
    const { t, key, get } = await meshWithBackups(337, [1])
    await t.until(products<string>(t, 3).set(key, 'v2'))
    await t.until(products(t, 4).getMany([key]))
    loseLinksTo(t, 0)
    await t.run(5)
    const reads = [2, 4].map(get)
    await t.run('100ms')
    expect(reads.map(({ value, state }) => value?.value ?? state)).toEqual(['v1', 'pending'])
  })

  it('gets no older value from a backup if its own load fails', async () => {
    const load = () => Promise.reject(new Error('down'))
    const start = (member: Mesh) => member.cache('products', { ttl: '1h', backups: 2, load })
    const { t, key, get } = await meshWithBackups(336, [1, 2], start)
    await t.until(products<string>(t, 3).set(key, 'v2'))
    await t.run('5s')
    loseLinksTo(t, 0)
    await t.run(5)
    const read = get(3)
    await t.run('1s')
    expect([read.state, mesh(t, 3).stats().loadsUnstoredTotal]).toEqual(['pending', 1])
  })

  it('gets no older value from a backup than a command has written or read', async () => {
    const { t, key, get } = await meshWithBackups(335, [1])
    await t.until(products(t, 3).apply(key, 'SET', 'v2'))
    await t.until(products(t, 4).apply(key, 'GET'))
    loseLinksTo(t, 0)
    await t.run(5)
    const reads = [2, 3, 4].map(get)
    await t.run('100ms')
    expect(reads.map(({ value, state }) => value?.value ?? state)).toEqual(['v1', 'pending', 'pending'])
  })

  it('gets the value from a backup that is as new', async () => {
    const { t, stores, key, get } = await meshWithBackups(332, [1])
    await t.until(products<string>(t, 3).set(key, 'v2'))
    copy(stores[0] as never, stores[2] as never, key)
    loseLinksTo(t, 0)
    await t.run(5)
    const read = get(3)
    await t.run(20)
    expect([read.value?.value, read.value?.from]).toEqual(['v2', 'backup'])
  })

  it('gets no older value than the one that it has itself since a split', async () => {
    const { t, stores, key, get } = await meshWithBackups(334, [1])
    const before = await t.until(products<string>(t, 4).getEntry(key))
    copy(stores[0] as never, stores[3] as never, key, { stamp: 2 ** 52 })
    loseLinksTo(t, 0)
    await t.run(5)
    const here = get(3)
    const elsewhere = get(4)
    await t.run('100ms')
    expect(elsewhere.value?.version).toBe(before?.version)
    expect(here.value?.version).not.toBe(before?.version)
  })

  it('does not get it back from a backup after deleting it', async () => {
    const { t, key, get } = await meshWithBackups(333, [1])
    await t.until(products(t, 3).delete(key))
    loseLinksTo(t, 0)
    await t.run(5)
    const read = get(3)
    await t.run('2s')
    expect(read.value).toBeUndefined()
  })
})
