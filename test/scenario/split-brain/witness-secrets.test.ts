/** Each secret has its own list of voters. So a stranger cannot take the quorum, and a rotation must keep it. */
import { describe, expect, it } from 'vitest'
import { isList } from '../../../lib/cluster/witness/witness-rows.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { mesh } from '../../support/scenario.ts'
import { changesOf, readyOf, rowsOf, serving, statesOf } from './witness-mesh.ts'

const LONG = { tags: ['long'] }
const [ONE, TWO] = ['one', 'two'].map(name => `secret ${name}, of at least 32 characters`) as [string, string]

type Secrets = (string | string[])[]

/** Each member starts with its entry of `secrets`, which a test may change. Only the first `running` ones run. */
async function withSecrets(secrets: Secrets, running: number, seed: number): Promise<Cluster> {
  const options = (index: number) => ({ secret: secrets[index] })
  const t = cluster(secrets.length, { seed, witness: true, seeds: [], newIds: true, options })
  for (let index = running; index < secrets.length; index++) t.crash(index)
  await t.run('4s')
  return t
}

describe('a laptop with another secret and the same database', LONG, () => {
  const PRODUCTION = [0, 1, 2]

  async function withLaptop(seed: number): Promise<Cluster> {
    const t = await withSecrets([ONE, ONE, ONE, TWO], 3, seed)
    t.cut(PRODUCTION, [3])
    t.restart(3)
    await t.run('15s')
    return t
  }

  it('does not take the quorum while production restarts', async () => {
    const t = await withLaptop(15_901)
    await t.until(Promise.all(PRODUCTION.map(index => mesh(t, index).leave())))
    await t.run('3s')
    for (const index of PRODUCTION) t.restart(index)
    await t.run('3s')
    expect(serving(t)).toEqual([0, 1, 2, 3])
    // The first processes of a mesh wait for each silent address that they find, which includes that of the laptop.
    await t.until(Promise.all(PRODUCTION.map(index => mesh(t, index).ready())), '10s')
    await t.run('1s')
    expect(await statesOf(t, 15_000, t => [serving(t), readyOf(t)].join())).toEqual(['0,1,2,3,0,1,2,3'])
  })

  it('neither takes the quorum nor removes a row while production has lost the database', async () => {
    const t = await withLaptop(15_902)
    const changes = t.meshes.map(changesOf)
    const rowIds = [...rowsOf(t).keys()]
    t.cutWitness(PRODUCTION, 'refuse')
    await t.run('15s')
    expect([...rowsOf(t).keys()]).toEqual(rowIds)
    t.healWitness()
    await t.run('15s')
    expect([changes.flat(), readyOf(t)]).toEqual([[], [0, 1, 2, 3]])
  })

  it('leaves nothing in the table an hour after it was closed', async () => {
    const t = await withLaptop(15_903)
    t.losePower(3)
    await t.run('61m')
    expect(rowsOf(t).size).toBe(PRODUCTION.length + 1)
    expect([...rowsOf(t).values()].filter(isList)).toHaveLength(1)
  })
})

it('a process that is refused for its secret stays unready, so that its deploy halts', async () => {
  const t = await withSecrets([ONE, ONE, TWO], 2, 15_904)
  t.restart(2)
  expect(await statesOf(t, 20_000, readyOf)).toEqual([[0, 1]])
  expect(mesh(t, 2).health().ready.reasons).toEqual([expect.stringContaining('refused by 2 members')])
})

it('the hosts of an open mesh share one list', async () => {
  const t = cluster(2, { seed: 15_905, witness: true })
  await t.run('4s')
  expect([...rowsOf(t).values()].filter(isList)).toMatchObject([{ id: 'voters:insecure' }])
})

/** The lists are ordered by their ids, so both directions are played: the old list is the first in one of them. */
describe.each([
  ['one to two', ONE, TWO],
  ['two to one', TWO, ONE]
])('a rotation from secret %s', (_, old, next) => {
  const both = [next, old]

  it('never costs the quorum', LONG, async () => {
    const secrets: Secrets = [old, old, old]
    const t = await withSecrets(secrets, 3, 15_906)
    const changes = t.meshes.map(changesOf)
    for (const secret of [both, next])
      for (const index of secrets.keys()) {
        await t.until(mesh(t, index).leave())
        secrets[index] = secret
        t.restart(index)
        await t.until(mesh(t, index).ready({ members: 3 }), '2s')
        changes.push(changesOf(mesh(t, index)))
        await t.run('3s')
      }
    expect([changes.flat(), serving(t)]).toEqual([[], [0, 1, 2]])
  })

  it.each([
    ['in the first deploy', old, both],
    ['between the deploys', both, both],
    ['in the second deploy', both, next]
  ])('leaves one serving side in a split %s', LONG, async (_, first, second) => {
    // Either half may win the race for the list.
    for (let seed = 15_910; seed < 15_916; seed++) {
      const t = await withSecrets([first, second], 1, seed)
      t.restart(1)
      await t.run('4s')
      expect(serving(t)).toEqual([0, 1])
      t.cut([0], [1], 'refuse')
      await t.run('3s')
      expect(await statesOf(t, 5_000, t => serving(t).length)).toEqual([1])
    }
  })
})
