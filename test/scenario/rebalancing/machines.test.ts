/** The simulated machines: members may share one, and it can lose its power or be busy. */
import { describe, expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { keyOf, mesh, products, times, withProducts } from '../../support/scenario.ts'

const HOSTS = ['left', 'left', 'right', 'right']

function onTwoHosts(seed: number) {
  return withProducts(4, seed, {}, { options: index => ({ host: HOSTS[index] as string }) })
}

describe('a machine', () => {
  it('takes all its members down when it loses power, without closing their sockets', async () => {
    const t = await onTwoHosts(8401)
    const lostMs = t.now
    let noticedMs = 0
    mesh(t, 2).on('suspect', () => {
      noticedMs ||= t.now
    })
    t.losePower(0)
    expect([0, 1, 2, 3].filter(index => t.isAlive(index))).toEqual([2, 3])
    await t.run('15s')
    // After a crash, the sockets would close, and others would notice within milliseconds.
    expect(noticedMs - lostMs).toBeGreaterThan(500)
    expect(mesh(t, 2).members.map(({ host }) => host)).toEqual(['right', 'right'])
  })

  it('resets old connections when its power is back', async () => {
    const t = await onTwoHosts(8402)
    t.losePower(0)
    await t.run('100ms')
    t.restart(0)
    await t.run('2s')
    expect(mesh(t, 2).members).toHaveLength(3)
    t.restart(1)
    await t.run('5s')
    expect(t.meshes.map(({ members }) => members.length)).toEqual([4, 4, 4, 4])
  })

  it('answers late while it is busy', async () => {
    const t = await onTwoHosts(8403)
    const key = keyOf(t, 1)
    const readMs = async (): Promise<number> => {
      const beganMs = t.now
      await t.until(products(t, 0).get(key))
      return t.now - beganMs
    }
    const quickMs = await readMs()
    for (const index of [1, 2, 3]) t.slow(index, 40)
    const slowMs = await readMs()
    t.slow(1, 0)
    expect(slowMs).toBeGreaterThan(quickMs + 5)
    expect(await readMs()).toBeLessThan(5)
  })
})

describe('the members of one machine', () => {
  const COUNT = 1_800
  const RIGHT = [4, 5, 6, 7]

  /** Eight members on two machines. The values and their backups would just fit into one of them. */
  async function filled(seed: number): Promise<Cluster> {
    const options = (index: number) =>
      ({ host: index < 4 ? 'left' : 'right', memory: '4680kb', transferRate: '512kb' }) as const
    const t = await withProducts(8, seed, {}, { options })
    await t.until(products(t, 0).setMany(times(COUNT, i => [`key-${i}`, new Uint8Array(4_000)])))
    await t.run('10s')
    return t
  }

  it('lose no value if they crash one after the other', { tags: ['long'] }, async () => {
    const t = await filled(8410)
    for (const index of RIGHT) {
      t.crash(index)
      await t.run('400ms')
    }
    await t.run('10s')
    expect(await t.until(products(t, 0).size())).toBe(COUNT)
  })

  it('give up their partitions together if all of them leave, so that none becomes a replica of everything', {
    tags: ['long']
  }, async () => {
    const t = await filled(8411)
    for (const index of RIGHT) void mesh(t, index).leave({ timeout: index === 4 ? '1s' : '20s' })
    await t.run('700ms')
    expect(RIGHT.map(index => mesh(t, index).stats().primaryPartitions)).toEqual([0, 0, 0, 0])
    await t.run('20s')
    expect(await t.until(products(t, 0).size())).toBe(COUNT)
  })
})
