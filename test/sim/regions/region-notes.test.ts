/** The excuse for a lost copy covers its known limitation, and nothing else. One member stands for each region. */
import { expect, it } from 'vitest'
import { cluster } from '../../../lib/testing.ts'
import { mesh, times } from '../../support/scenario.ts'
import { Excuses } from '../excuses.ts'
import { RegionNotes } from './region-notes.ts'

const WRITER = 0
const READER = 1
const THIRD = 2

async function startRegions(count: number) {
  const t = cluster(count, { seed: 15_403, options: index => ({ region: `r${index}` }) })
  await t.run('6s')
  for (const member of t.meshes) member.cache('notes', { ttl: '1d', regions: 'copy', maxBytes: 64_000 })
  const excuses = new Excuses()
  const notes = new RegionNotes(t, count, excuses)
  const judge = () => notes.judge(times(count, index => ({ region: index, index })))
  return { t, notes, excuses, judge }
}

it('excuses a copy that is dropped because a third region has forgotten deletes', { tags: ['long'] }, async () => {
  const { t, notes, excuses, judge } = await startRegions(3)
  t.cut([THIRD], [WRITER, READER])
  notes.cut(THIRD, WRITER, READER)
  await t.until(
    mesh(t, THIRD)
      .cache('notes')
      .deleteMany(times(3_000, i => `x${i}`))
  )
  notes.flooded(THIRD)
  await t.run('10s')
  for (let count = 0; count < 20; count++) await notes.add(WRITER, WRITER)
  await t.run('1s')
  t.heal()
  t.cut([THIRD], [WRITER])
  await t.run('5s')
  t.heal()
  notes.healed()
  await t.run('12s')
  await judge()
  expect([...excuses.used]).toEqual(['a third region forgot deletes'])
})

it.each([
  ['without a flood', 3, [], '0s'],
  ['after a flood in the region of the writer', 3, [WRITER], '0s'],
  ['after a flood that all regions have heard of', 3, [READER, THIRD], '6s'],
  ['in two regions', 2, [WRITER, READER], '0s']
] as const)('does not excuse a copy that is missing %s', async (_, count, flooded, pause) => {
  const { t, notes, judge } = await startRegions(count)
  for (const region of flooded) notes.flooded(region)
  await t.run(pause)
  await notes.add(WRITER, WRITER)
  await t.until(mesh(t, WRITER).cache('notes').delete('0'))
  await expect(judge()).rejects.toThrow('a region has all copies again')
})

it.each([
  ['lost packets and a flood in the other region', 0.01, READER, true],
  ['no lost packets', 0, READER, false],
  ['a flood in its own region', 0.01, WRITER, false]
])('judges a copy that only its writer lacks, with %s', async (_, loss, flooded, isExcused) => {
  const { t, notes } = await startRegions(2)
  notes.flooded(flooded)
  await notes.add(WRITER, WRITER)
  await t.until(mesh(t, WRITER).cache('notes').delete('0'))
  t.network.faults.loss = loss
  const judged = notes.judge([{ region: WRITER, index: WRITER }])
  if (isExcused) await expect(judged).resolves.toBeUndefined()
  else await expect(judged).rejects.toThrow('a region has all copies again')
})
