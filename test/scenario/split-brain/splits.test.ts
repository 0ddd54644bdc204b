import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/index.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { times } from '../../support/scenario.ts'

const memberCounts = (t: Cluster): number[] => t.meshes.map(({ members }) => members.length)

it.each([
  ['a minute', '60s', 10],
  ['half an hour', '30m', 3]
] as const)(
  'a mesh that is split into three and four members for %s has one view again 5 s after healing',
  { tags: ['long'] },
  async (_, duration, seeds) => {
    for (let seed = 300; seed < 300 + seeds; seed++) {
      const t = cluster(7, { seed })
      await t.run('5s')
      t.cut([0, 1, 2], [3, 4, 5, 6])
      await t.run(duration)
      expect(memberCounts(t)).toEqual([3, 3, 3, 4, 4, 4, 4])
      t.heal()
      await t.run('5s')
      expect(memberCounts(t), `seed ${seed}`).toEqual(times(7, () => 7))
    }
  }
)

it('32 members that know one address form one mesh within two seconds if they start at once', {
  tags: ['long']
}, async () => {
  for (let seed = 320; seed < 322; seed++) {
    const t = cluster(32, { seed, seeds: [0] })
    await t.run('2s')
    expect(memberCounts(t), `seed ${seed}`).toEqual(times(32, () => 32))
    // A member that knows another one only as a newcomer leaves the dial to it for 1.5 s. Both of a pair may do so.
    await t.run('1500ms')
    expect(t.isLinked).toBe(true)
  }
})

it('a restarted member replaces the crashed one with the same name and address', { tags: ['long'] }, async () => {
  for (let seed = 330; seed < 340; seed++) {
    const left: string[] = []
    const t = cluster(5, { seed, start: mesh => void mesh.on('leave', ({ id }) => left.push(`${mesh.id} ${id}`)) })
    await t.run('5s')
    t.restart(2)
    await t.run('3s')
    expect(memberCounts(t), `seed ${seed}`).toEqual([5, 5, 5, 5, 5])
    // Each other member sees it leave once, because its records are lost.
    expect(left.sort()).toEqual(['member-0 member-2', 'member-1 member-2', 'member-3 member-2', 'member-4 member-2'])
  }
})

it('a suspicion is reported to the application, and ends when the member answers', async () => {
  const suspected = new Set<string>()
  const start = (mesh: Mesh): void => {
    mesh.on('suspect', ({ id }) => suspected.add(`${id} ${mesh.members.find(member => member.id === id)?.status}`))
  }
  const t = cluster(5, { seed: 350, start })
  await t.run('5s')
  t.pause(3)
  for (let ms = 0; ms < 4_000 && suspected.size === 0; ms += 100) await t.run(100)
  t.resume(3)
  await t.run('2s')
  expect([...suspected]).toEqual(['member-3 suspect'])
  for (const { members } of t.meshes) expect(members.map(({ status }) => status)).toEqual(times(5, () => 'alive'))
})
