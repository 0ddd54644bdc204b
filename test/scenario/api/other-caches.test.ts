/** All caches share the partitions. Still, a cache that is full or cleared must not cost the values of another one. */
import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

const KEYS = times(300, i => `session ${i}`)

const sessions = (t: Cluster, by: number) => mesh(t, by).cache<number>('sessions')
const pages = (t: Cluster, by: number) => mesh(t, by).cache<string>('pages')

function start(member: Mesh): void {
  member.cache('sessions', { ttl: '1d', backupAcks: 1 })
  member.cache('pages', { ttl: '1h', maxBytes: '100kb' })
}

async function writePages(t: Cluster, count: number): Promise<void> {
  for (let from = 0; from < count; from += 100)
    await t.until(pages(t, 0).setMany(times(100, i => [`page ${from + i}`, 'x'.repeat(500)])))
}

async function lostSessions(t: Cluster): Promise<number> {
  const values = await t.until(sessions(t, 0).getMany(KEYS))
  return values.filter(value => value === undefined).length
}

it.each([
  ['evicts', (t: Cluster) => writePages(t, 1_500)],
  ['is cleared', (t: Cluster) => writePages(t, 200).then(() => t.until(pages(t, 0).clear()))]
])(
  'values from one side of a split stay if another cache %s on the other side',
  { tags: ['long'] },
  async (_, happen) => {
    const t = await formed(4, { seed: 9_200, start })
    t.cut([0, 1], [2, 3])
    await t.run('8s')
    await t.until(sessions(t, 2).setMany(KEYS.map(key => [key, 1])))
    await t.run('1s')
    await happen(t)
    await t.run('2s')
    t.heal()
    await t.run('10s')
    expect(await lostSessions(t)).toBe(0)
  }
)

it('a cache at its maxBytes leaves the backups of another one alone', { tags: ['long'] }, async () => {
  // Member 0 is alone on its host, so it is the backup of all others.
  const t = await formed(6, { seed: 9_201, start, options: index => ({ host: index === 0 ? 'a' : 'b' }) })
  await t.until(sessions(t, 0).setMany(KEYS.map(key => [key, 1])))
  await writePages(t, 1_500)
  t.crash(5)
  await t.run('1s')
  expect(await lostSessions(t)).toBe(0)
})

it('a second backup that is cut off removes no values with one backup, although older ones were cleared', async () => {
  const withTwoBackups = (member: Mesh): void => {
    member.cache('sessions', { ttl: '1d' })
    member.cache('pages', { ttl: '1h', backups: 2 })
  }
  const t = await formed(4, { seed: 9_202, start: withTwoBackups })
  const keys = keysOfOnePartition('sim', 'sessions', 10)
  const kept = keys.slice(0, 5)
  const cleared = keys.slice(5)
  await t.until(pages(t, 0).setMany(keysOfOnePartition('sim', 'pages', 1).map(key => [key, 'page'])))
  await t.until(sessions(t, 0).setMany(kept.map(key => [key, 1])))
  await t.until(sessions(t, 0).setMany(cleared.map(key => [key, 1, { tags: ['ended'] }])))
  await t.until(sessions(t, 0).invalidateTag('ended'))
  await t.run('3s')
  const second = t.meshes.findIndex(({ id }) => id === t.partsOf(0).topology.replicasOf(0)[2])
  t.cut(
    [second],
    [0, 1, 2, 3].filter(index => index !== second)
  )
  await t.run('8s')
  t.heal()
  await t.run('10s')
  expect(await t.until(sessions(t, 0).getMany(keys))).toEqual([...kept.map(() => 1), ...cleared.map(() => undefined)])
})

it('a full cache leaves the backups of another one alone while a process crashes again and again', {
  tags: ['long']
}, async () => {
  const t = await formed(4, {
    seed: 9_210,
    newIds: true,
    start: member => ['sessions', 'pages'].map(name => member.cache(name, { ttl: '1h' })),
    options: index => ({ memory: '4mb', host: index === 0 ? 'a' : 'b' })
  })
  t.crash(3)
  await t.until(sessions(t, 0).setMany(KEYS.map(key => [key, 1])))
  await t.run('40s')
  for (let round = 0; round < 4; round++) {
    t.restart(3)
    await t.run(150)
    t.crash(3)
    for (let batch = 0; batch < 25; batch++) {
      await t.until(pages(t, 0).setMany(times(25, i => [`page ${round} ${batch} ${i}`, 'x'.repeat(4_000)])))
      await lostSessions(t)
      await t.run(400)
    }
  }
  t.crash(2)
  await t.run('3s')
  expect(await lostSessions(t)).toBe(0)
})
