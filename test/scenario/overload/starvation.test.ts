/** A member that waits for the CPU again and again gives its peers more time (membership.md M4). */
import { describe, expect, it, vi } from 'vitest'
import { SimTransport } from '../../../lib/sim/network.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, keysOf, mesh, orOurError, products, times, withProducts } from '../../support/scenario.ts'

const idsIn = (t: Cluster, index: number): string[] => mesh(t, index).members.map(({ id }) => id)

/** The members pause together. */
async function stall(t: Cluster, indexes: readonly number[], ms: number): Promise<void> {
  for (const index of indexes) t.pause(index)
  await t.run(ms)
  for (const index of indexes) t.resume(index)
  await t.run('500ms')
}

/** Each member has waited twice for about 2 s, so its grace is about 8 s. */
async function starved(size: number, seed: number): Promise<Cluster> {
  const t = await formed(size, { seed })
  const all = times(size, i => i)
  await stall(t, all, 2_200)
  await stall(t, all, 2_200)
  return t
}

describe('members that share too little CPU time', () => {
  it('declare nobody dead and close no link, although each pauses for 5 s in turn', async () => {
    const t = await starved(4, 7_330)
    const departed: string[] = []
    for (const member of t.meshes) member.on('leave', ({ id }) => departed.push(id))
    for (const round of times(8, i => i)) await stall(t, [round % 4, (round + 1) % 4], 5_000)
    expect(departed).toEqual([])
    expect(t.meshes.map(member => member.stats().linksSilentTotal)).toEqual([0, 0, 0, 0])
  })

  it('go on giving more time while shorter stalls follow', async () => {
    const t = await starved(3, 7_338)
    for (const _ of times(16, i => i)) await stall(t, [0, 1, 2], 1_500)
    await stall(t, [2], 5_000)
    expect(mesh(t, 2).stats().deathsRefutedTotal).toBe(0)
  })

  it('find a crash at once', async () => {
    const t = await starved(3, 7_331)
    t.crash(2)
    await t.run('1s')
    expect(idsIn(t, 0)).not.toContain('member-2')
  })

  it('find a machine without power after their grace', async () => {
    const t = await starved(3, 7_332)
    t.losePower(2)
    await t.run('8s')
    expect(idsIn(t, 0)).toContain('member-2')
    await t.run('12s')
    expect(idsIn(t, 0)).not.toContain('member-2')
  })

  it('find it too if the stalls go on', async () => {
    const t = await starved(5, 7_336)
    t.losePower(4)
    for (const _ of times(20, i => i)) {
      await stall(t, [0, 1, 2, 3], 2_200)
      await t.run('2s')
    }
    expect(idsIn(t, 0)).not.toContain('member-4')
  })

  it('leave a dead member out of their discovery, until they have time again', async () => {
    const t = await starved(3, 7_339)
    const [address] = t.partsOf(2).membership.self.addresses
    t.crash(2)
    await t.run('1s')
    const connect = vi.spyOn(SimTransport.prototype, 'connect')
    // The dials of the protocol have options.
    const isDialled = (): boolean => connect.mock.calls.some(([to, options]) => to === address && options === undefined)
    await t.run('12s')
    expect(isDialled()).toBe(false)
    await t.run('20s')
    expect(isDialled()).toBe(true)
  })

  it('get a relay for a broken path when they have time again', async () => {
    const t = await starved(3, 7_333)
    t.cut([0], [1])
    await t.run('25s')
    expect(mesh(t, 0).members.find(({ id }) => id === 'member-1')?.relay).toBe('member-2')
  })
})

it('one starved member does not hold up the takeover after a lost machine (M5)', async () => {
  const t = await formed(4, { seed: 7_340 })
  for (const _ of times(2, i => i)) await stall(t, [0], 2_400)
  t.losePower(3)
  await t.run('5s')
  expect(idsIn(t, 0)).not.toContain('member-3')
})

it('a starved member that wakes and is cut off builds nothing on its old values (Q8)', async () => {
  const t = await withProducts(3, 7_337, { backups: 1 })
  const keys = keysOf(t, 0, 30)
  await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'])))
  await stall(t, [0], 2_400)
  t.pause(0)
  await t.run('5s')
  await t.until(products(t, 2).setMany(keys.map(key => [key, 'new'])))
  t.resume(0)
  // It trusts its view again, and has not got the new values yet.
  await t.run(5)
  t.cut([0], [1, 2])
  await t.run('30s')
  const updates = keys.map(key => orOurError(products(t, 0).update(key, value => `${value}, updated`)))
  expect(await t.until(Promise.all(updates))).not.toContain('old, updated')
})

describe('a member gives no more time', () => {
  it.each<[string, (t: Cluster) => Promise<unknown>]>([
    ['after one stall', t => stall(t, [0], 2_200)],
    ['after short stalls', t => stall(t, [0], 1_800).then(() => stall(t, [0], 1_800))],
    [
      '20 s after its stalls',
      async t => {
        for (const _ of times(2, i => i)) await stall(t, [0], 2_200)
        await t.run('20s')
      }
    ],
    [
      'if its own code has blocked it',
      async t => {
        t.slow(0, '2s')
        await t.run('6s')
        t.slow(0, 0)
      }
    ]
  ])('%s', async (_, before) => {
    const t = await formed(2, { seed: 7_334 })
    await before(t)
    t.losePower(1)
    await t.run('4500ms')
    expect(idsIn(t, 0)).toEqual(['member-0'])
  })
})
