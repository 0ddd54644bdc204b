/** Members declare others dead only if nobody hears them (membership.md M4). */
import { afterEach, describe, expect, it, vi } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { MeshError } from '../../../lib/base/errors.ts'
import { FailureDetector } from '../../../lib/cluster/membership/failure-detector.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'

afterEach(() => {
  vi.restoreAllMocks()
})

/** Breaks a path in a mesh of four members for 30 s. Returns the members that any member saw depart. */
async function brokenPath(breakPath: (t: Cluster) => void, seed = 31): Promise<{ t: Cluster; departed: string[] }> {
  const departed: string[] = []
  const t = cluster(4, { seed, start: mesh => void mesh.on('leave', member => departed.push(member.id)) })
  await t.run('5s')
  breakPath(t)
  await t.run('30s')
  return { t, departed }
}

it('no member is declared dead if one path is broken in one direction', { tags: ['long'] }, async () => {
  const { t, departed } = await brokenPath(t => t.cutOneWay([0], [1]))
  expect(departed).toEqual([])
  expect(t.meshes.map(mesh => mesh.members.length)).toEqual([4, 4, 4, 4])
})

it('no member is declared dead if one path is broken, and its ends link again later', async () => {
  const { t, departed } = await brokenPath(t => t.cut([0], [1]))
  expect(departed).toEqual([])
  t.heal()
  await t.run('5s')
  expect(t.isLinked).toBe(true)
})

it('a member behind a broken path is declared dead if no other member hears it', { tags: ['long'] }, async () => {
  const { handleProbeReply } = FailureDetector.prototype
  vi.spyOn(FailureDetector.prototype, 'handleProbeReply').mockImplementation(function (
    this: FailureDetector,
    by,
    peer,
    _,
    nowMs
  ) {
    handleProbeReply.call(this, by, peer, false, nowMs)
  })
  // The suspect may refute in time, so one history is not enough.
  const departed: string[] = []
  for (const seed of [30, 31, 32, 33]) departed.push(...(await brokenPath(t => t.cut([0], [1]), seed)).departed)
  expect(departed.length).toBeGreaterThan(0)
})

it('a crashed member is declared dead within 1 s, even by the only remaining member', async () => {
  const departed: string[] = []
  const t = cluster(3, {
    seed: 32,
    start: mesh => void mesh.on('leave', member => departed.push(`${mesh.id} ${member.id}`))
  })
  await t.run('5s')
  t.crash(1)
  await t.run('1s')
  expect(departed.sort()).toEqual(['member-0 member-1', 'member-2 member-1'])
  t.crash(2)
  await t.run('1s')
  expect(t.meshes[0]?.members.map(member => member.id)).toEqual(['member-0'])
})

describe('a stalled member', () => {
  it('is declared dead within 5 s, and is back within 5 s after the stall', { tags: ['long'] }, async () => {
    for (let seed = 40; seed < 50; seed++) {
      const t = cluster(4, { seed })
      await t.run('5s')
      await t.run(seed * 37)
      t.pause(1)
      await t.run('5s')
      expect([0, 2, 3].map(i => t.meshes[i]?.members.length)).toEqual([3, 3, 3])
      t.resume(1)
      await t.run('5s')
      expect(t.meshes.map(mesh => mesh.members.length)).toEqual([4, 4, 4, 4])
      expect(t.isLinked).toBe(true)
    }
  })

  it('is not declared dead within 2 s, even if a third of all members stall', { tags: ['long'] }, async () => {
    const departed: string[] = []
    for (let seed = 60; seed < 70; seed++) {
      const t = cluster(6, { seed, start: mesh => void mesh.on('leave', member => departed.push(member.id)) })
      await t.run('5s')
      for (const group of [[1], [2, 3]]) {
        await t.run(seed * 41)
        for (const index of group) t.pause(index)
        await t.run('2s')
        for (const index of group) t.resume(index)
        await t.run('5s')
      }
    }
    expect(departed).toEqual([])
  })

  it('is declared dead by the only other member too', async () => {
    const t = cluster(2, { seed: 71 })
    await t.run('5s')
    t.pause(1)
    await t.run('5s')
    expect(t.meshes[0]?.members.length).toBe(1)
    t.resume(1)
    await t.run('5s')
    expect(t.meshes.map(mesh => mesh.members.length)).toEqual([2, 2])
  })
})

it('a member that wakes from a long stall answers no caller with a value that others have replaced', {
  tags: ['long']
}, async () => {
  for (let seed = 80; seed < 90; seed++) {
    const t = cluster(4, { seed, start: mesh => void mesh.cache<number>('plain', { ttl: '1h' }) })
    await t.run('5s')
    const cacheAt = (index: number) => t.meshes[index]?.cache<number>('plain') as Cache<number>
    const keys = Array.from({ length: 60 }, (_, i) => `k${i}`)
    for (const key of keys) await t.until(cacheAt(0).set(key, 1))
    t.pause(1)
    await t.run('5s')
    for (const key of keys) await t.until(cacheAt(0).set(key, 2))
    // All other copies are in sync now, so only the stalled member has old values.
    await t.run('100ms')
    t.resume(1)
    // The first reads begin before the member has processed any event, the others while it comes back.
    const read = (index: number, key: string) =>
      cacheAt(index)
        .get(key)
        .catch((error: MeshError) => error.code ?? String(error))
    const early = keys.map(key => read(1, key))
    const reads: Promise<number | string | undefined>[] = []
    for (let i = 0; i < 60; i++) {
      await t.run('5ms')
      reads.push(read(i % 4, keys[i] as string))
    }
    const results = await t.until(Promise.all([...early, ...reads]))
    expect(results.filter(value => ![2, undefined, 'ERR_MESH_UNAVAILABLE'].includes(value))).toEqual([])
    expect(results.filter(value => value === 2).length).toBeGreaterThan(20)
  }
})
