/** A member that waits for the processor again and again gives its peers more time (PROTOCOL M4). */
import { describe, expect, it } from 'vitest'
import type { Cluster } from '../../lib/testing.ts'
import { formed, mesh, times } from './story.ts'

const idsIn = (t: Cluster, index: number): string[] => mesh(t, index).members.map(({ id }) => id)

/** The members stand still together. */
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

describe('members that share too little processor time', () => {
  it('declare nobody dead and close no link, although each stands still for 5 s in turn', async () => {
    const t = await starved(4, 7_330)
    const departed: string[] = []
    for (const member of t.meshes) member.on('leave', ({ id }) => departed.push(id))
    for (const round of times(8, i => i)) await stall(t, [round % 4, (round + 1) % 4], 5_000)
    expect(departed).toEqual([])
    expect(t.meshes.map(member => member.stats().linksSilentTotal)).toEqual([0, 0, 0, 0])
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

  it('get a relay for a broken path in the end', async () => {
    const t = await starved(3, 7_333)
    t.cut([0], [1])
    for (const _ of times(40, i => i)) await stall(t, [0, 1, 2], 600)
    expect(mesh(t, 0).members.find(({ id }) => id === 'member-1')?.relay).toBe('member-2')
  })
})

describe('a member gives no more time', () => {
  it.each<[string, (t: Cluster) => Promise<unknown>]>([
    ['after one stall', t => stall(t, [0], 2_200)],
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
