/** The rule of the witness, one part at a time. `witness-stories.test.ts` has whole applications. */
import { describe, expect, it } from 'vitest'
import { MeshError } from '../../../lib/base/errors.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { makeClient } from '../../support/client.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { errorOf, mesh, newcomer, products, times, watch, weighing, withProducts } from '../../support/scenario.ts'
import { changesOf, idsOf, rowsOf, serving, votersOf, warningsOf, withWitness } from './witness-mesh.ts'

const LONG = { tags: ['long'] }

const LIST = 'voters:insecure'

const append = (t: Cluster, by: number, key: string) =>
  products<string[]>(t, by).update(key, (items = []) => [...items, 'new'])

describe('the members', () => {
  it.each([1, 3])('find each other, and serve as soon as they have started (%i)', async size => {
    const writes: Promise<unknown>[] = []
    const t = cluster(size, {
      seed: 15_110,
      witness: true,
      seeds: [],
      start: member => member.on('ready', () => writes.push(member.cache('products', { ttl: '1h' }).set('k', 1)))
    })
    await t.run('2s')
    expect(await t.until(Promise.all(writes))).toHaveLength(size)
    expect(t.meshes.map(({ members }) => members.length)).toEqual(times(size, () => size))
    expect(votersOf(t)).toEqual(t.meshes.map(({ id }) => id))
  })

  it('remove their row when they leave, so that a successor serves at once', async () => {
    const t = await withWitness(1, 15_111)
    await t.until(mesh(t, 0).leave())
    expect([...rowsOf(t).keys()]).toEqual([LIST])
    t.restart(0)
    await t.until(mesh(t, 0).ready(), '1s')
  })

  it('remove the row of a crashed member when it has expired', async () => {
    const t = await withWitness(2, 15_112)
    t.crash(1)
    await t.run('15s')
    expect([...rowsOf(t).keys()].sort()).toEqual(['member-0', LIST])
  })

  it('wait for the rows of crashed predecessors at other addresses before they serve', async () => {
    const t = await withWitness(2, 15_113)
    await t.until(mesh(t, 0).leave())
    t.crash(1)
    t.restart(0)
    await t.run('9s')
    expect([mesh(t, 0).state, mesh(t, 0).hasQuorum]).toEqual(['joining', false])
    await t.run('3s')
    expect([mesh(t, 0).state, mesh(t, 0).hasQuorum]).toEqual(['ready', true])
  })

  it('vote only if they have keys, and the others follow the voters', async () => {
    makeClient(4)
    const t = await withWitness(5, 15_114, { options: weighing([1, 1, 1, 0, 0]) })
    // Nobody finds a member without a row. If its first read came before the rows of the others, it needs a second one.
    await t.until(mesh(t, 3).ready(), '4s')
    expect([...rowsOf(t).keys()].sort()).toEqual([...idsOf(t, 0, 1, 2), LIST])
    expect(serving(t)).toEqual([0, 1, 2, 3, 4])
    t.cut([0, 3, 4], [1, 2])
    await t.run('4s')
    expect(serving(t)).toEqual([1, 2])
  })

  it('have one quorum in each region', LONG, async () => {
    const options = (index: number) => ({ region: index < 2 ? 'eu' : 'us' })
    const t = await withProducts(3, 15_115, {}, { witness: true, options })
    t.cut([0, 1], [2])
    await t.run('5s')
    expect([votersOf(t, 'eu'), votersOf(t, 'us')]).toEqual([idsOf(t, 0, 1), idsOf(t, 2)])
    expect(serving(t)).toEqual([0, 1, 2])
  })

  it('restore their files after all of them were killed', LONG, async () => {
    const t = await withWitness(3, 15_116, { options: { persist: 'cache' } })
    const keys = times(50, i => `key-${i}`)
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'stored'])))
    await t.run('3s')
    for (const index of [0, 1, 2]) t.crash(index)
    for (const index of [0, 1, 2]) t.restart(index)
    await t.until(Promise.all(t.meshes.map(member => member.ready())), '13s')
    await t.run('2s')
    expect(await t.until(products(t, 1).getMany(keys))).toEqual(keys.map(() => 'stored'))
  })

  it('ignore what is wrong in the rows of others', async () => {
    const t = await withWitness(2, 15_117)
    const contents = ['{', 'null', '{"addresses":[7,"no address"],"name":{}}', `{"addresses":["${'x'.repeat(999)}"]}`]
    for (const [i, data] of contents.entries())
      rowsOf(t).set(`stranger-${i}`, { id: `stranger-${i}`, version: 1, data })
    await t.run('6s')
    expect([serving(t), votersOf(t)]).toEqual([[0, 1], idsOf(t, 0, 1)])
  })

  it('keep their quorum if the table is emptied', async () => {
    const t = await withWitness(2, 15_118)
    const changes = changesOf(mesh(t, 0))
    rowsOf(t).clear()
    await t.run('3s')
    expect([changes, votersOf(t)]).toEqual([[], idsOf(t, 0, 1)])
  })
})

describe('a split', () => {
  it('stops the smaller side before the larger one takes over, and says whom it misses', async () => {
    const t = await withWitness(3, 15_120)
    const [small, large] = [changesOf(mesh(t, 0)), changesOf(mesh(t, 1))]
    t.cut([0], [1, 2])
    await t.run('2700ms')
    expect([small, mesh(t, 1).members.length]).toEqual([[false], 3])
    await t.run('3s')
    const { stats, health, missingMembers } = mesh(t, 0).memberStats()
    expect([stats.withoutQuorum, health.live.ok, missingMembers]).toEqual([1, true, ['member-1[2]', 'member-2[3]']])
    expect(health.ready.reasons).toContainEqual(
      expect.stringMatching(/no quorum.*It misses member-1\[2], member-2\[3]/)
    )
    expect(warningsOf(mesh(t, 0), 'CACHEMESH_NO_QUORUM')).toEqual([expect.stringContaining('It misses member-1[2]')])
    expect((await errorOf(t, mesh(t, 0).ready({ timeout: '1s' }))).message).toContain('has no quorum, because')
    t.heal()
    await t.run('6s')
    expect([small, large, votersOf(t)]).toEqual([[false, true], [], idsOf(t, 0, 1, 2)])
    expect(warningsOf(mesh(t, 0), 'CACHEMESH_QUORUM_BACK')).toHaveLength(1)
  })

  it.each([
    [2, 'silent'],
    [2, 'refuse'],
    [4, 'silent'],
    [4, 'refuse']
  ] as const)('of %i in halves is won by one, which serves without a gap (%s)', async (size, kind) => {
    const t = await withWitness(size, 15_121)
    const changes = t.meshes.map(changesOf)
    const halves = [times(size / 2, i => i), times(size / 2, i => size / 2 + i)] as const
    t.cut(...halves, kind)
    await t.run('5s')
    expect(halves).toContainEqual(serving(t))
    expect(serving(t).flatMap(index => changes[index])).toEqual([])
  })

  it('is not won by a smaller side that loses the others one by one', { tags: ['long'] }, async () => {
    const t = await withWitness(5, 15_122)
    t.cut([0, 1], [2], 'refuse')
    t.cut([0, 1], [3, 4])
    await t.run('8s')
    expect(serving(t)).toEqual([2, 3, 4])
  })

  it('lets the smaller side confirm no write without a backup that has refused it', async () => {
    const t = await withWitness(5, 15_126)
    const [key] = keysHeldBy(t, 1, 0, 2, 1) as [string]
    t.cut([0, 1], [2], 'refuse')
    t.cut([0, 1], [3, 4])
    while (mesh(t, 0).members.length === 5) await t.run(10)
    expect(mesh(t, 0).hasQuorum).toBe(true)
    expect(await errorOf(t, products(t, 0).set(key, 1))).toMatchObject({ code: 'ERR_MESH_NO_QUORUM' })
  })

  it('is not won by a smaller side while a part of the larger one has the witness', LONG, async () => {
    const t = await withWitness(5, 15_125)
    t.cutWitness([2, 3])
    await t.run('15s')
    const changes = [0, 1].map(index => changesOf(mesh(t, index)))
    // The last row of the larger side is still renewed, but its member cannot change the list in time.
    t.pause(4)
    t.cut([0, 1], [2, 3, 4])
    await t.run('6s')
    expect(changes).toEqual([[false], [false]])
  })

  it('keeps the keys of the smaller side unknown for as long as it runs', LONG, async () => {
    const t = await withWitness(5, 15_123)
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    await t.until(products(t, 2).set(key, ['old']))
    t.cut([0, 1], [2, 3, 4], 'refuse')
    for (const wait of ['5s', '80s'] as const) {
      await t.run(wait)
      expect((await errorOf(t, append(t, 2, key))).message).toContain('when all of them have stopped')
    }
    t.losePower(0)
    t.losePower(1)
    // Their last renewal is read up to 2 s later, and so is the end of the 10 s that follow.
    await t.run('15s')
    expect(await t.until(append(t, 2, key))).toEqual(['new'])
  })

  it('gives a process that starts on the smaller side no old value when it heals', LONG, async () => {
    const t = await withWitness(4, 15_124, { seeds: [0, 1, 2] })
    await t.until(mesh(t, 3).leave())
    t.crash(3)
    const keys = times(40, i => `key-${i}`)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'old'])))
    t.cut([0, 3], [1, 2])
    await t.run('6s')
    t.restart(3)
    await t.run('16s')
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'new'])))
    t.heal()
    while (!mesh(t, 3).hasQuorum) await t.world.step()
    const reads = await t.until(Promise.all(keys.map(key => products(t, 3).get(key))))
    expect(reads).toEqual(keys.map(() => 'new'))
  })
})

describe('after most machines are lost', LONG, () => {
  it('the survivor serves when their rows have expired, and trusts its records', async () => {
    const t = await withWitness(3, 15_130)
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    await t.until(products(t, 0).set(key, ['old']))
    t.losePower(1)
    t.losePower(2)
    await t.run('7s')
    expect(serving(t)).toEqual([])
    await t.run('6s')
    expect(await t.until(append(t, 0, key))).toEqual(['old', 'new'])
  })

  it('a survivor that was cut off before does not trust its records', async () => {
    const t = await withWitness(3, 15_131)
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    await t.until(products(t, 0).set(key, ['old']))
    t.cut([0], [1, 2])
    await t.run('5s')
    t.losePower(1)
    t.losePower(2)
    await t.run('13s')
    expect(serving(t)).toEqual([0])
    expect(await errorOf(t, append(t, 0, key))).toMatchObject({ code: 'ERR_MESH_UNAVAILABLE' })
  })
})

describe('a whole mesh keeps its quorum', () => {
  it.each([2, 3])('while one of %i processes blocks, whose calls wait instead of failing', async size => {
    const t = await withWitness(size, 15_140)
    const changes = t.meshes.map(changesOf)
    for (const blockMs of [1_500, 2_400, 6_000]) {
      t.pause(0)
      await t.run(blockMs)
      t.resume(0)
      await t.until(products(t, 0).set('k', blockMs))
      await t.run('2s')
    }
    expect(changes.flat()).toEqual([])
  })

  it('while a distant witness breaks the tie after a crash of one of 2', async () => {
    const t = await withWitness(2, 15_143)
    const changes = changesOf(mesh(t, 0))
    Object.assign(t.witness ?? {}, { delayMs: 50 })
    t.crash(1)
    await t.until(products(t, 0).set('k', 1))
    expect(changes).toEqual([])
  })

  it.each(['silent', 'refuse'] as const)('while the witness is down, and warns of that (%s)', LONG, async kind => {
    const t = await withWitness(2, 15_141)
    const changes = t.meshes.map(changesOf)
    t.cutWitness([0, 1], kind)
    await t.run('30s')
    await t.until(products(t, 0).set('k', 1))
    expect([mesh(t, 0).stats().witnessUnreachable, mesh(t, 0).health().ready.ok]).toEqual([1, true])
    expect(warningsOf(mesh(t, 0), 'CACHEMESH_WITNESS')).toEqual([expect.stringContaining('the witness is unreachable')])
    t.healWitness()
    await t.run('15s')
    expect([mesh(t, 0).stats().witnessUnreachable, changes.flat()]).toEqual([0, []])
    expect(mesh(t, 0).memberStats().warnings.at(-1)?.code).toBe('CACHEMESH_WITNESS_BACK')
  })

  it('when the witness returns after a deploy, and reaches a process behind a closed port first', LONG, async () => {
    const t = await withWitness(3, 15_142, { seeds: [0, 1] })
    for (const index of [1, 2]) await t.until(mesh(t, index).leave())
    t.cutWitness()
    t.restart(1)
    await t.run('10s')
    await t.until(mesh(t, 0).leave())
    t.crash(0)
    t.cut([1], [2])
    t.restart(2)
    await t.run('20s')
    t.healWitness()
    t.cutWitness([1])
    await t.run('3s')
    t.healWitness()
    const changes = [1, 2].map(index => changesOf(mesh(t, index)))
    await t.run('20s')
    expect([serving(t), changes.flat(), votersOf(t)]).toEqual([[1], [], idsOf(t, 1)])
  })
})

it('a witness that hangs adds nothing to a start that waits for a hanging member', async () => {
  const t = await withWitness(4, 15_144, { seeds: [0] })
  await t.until(mesh(t, 2).leave())
  t.cutWitness()
  t.pause(1)
  t.restart(2)
  while (mesh(t, 0).members.some(({ id }) => id === 'member-1')) await t.run(100)
  await t.until(mesh(t, 2).ready(), '1s')
})

describe('a wrong setup', () => {
  const nobody = { name: 'nobody', find: () => [] }

  it('makes the start fail, while any other error of the witness does not', async () => {
    const t = cluster(1, { seed: 15_150 })
    const startWith = (error: Error, address: string): Promise<void> => {
      const connect = () => t.sleep('3s').then(() => Promise.reject(error))
      return newcomer(t, nobody, { address, options: { witness: { connect } } }).start()
    }
    const noTable = new MeshError('ERR_MESH_OPTION', 'Create the table.')
    expect(await errorOf(t, startWith(noTable, 'one:7700'))).toBe(noTable)
    const started = watch(t, startWith(new Error('refused'), 'other:7700'))
    await t.run('5s')
    expect(started.state).toBe('fulfilled')
  })

  it('is reported by a process that alone has no witness', async () => {
    const t = await withWitness(1, 15_151)
    const late = newcomer(t, { name: 'seeds', find: () => ['member-0:7700'] })
    await t.until(late.start())
    expect(warningsOf(late, 'CACHEMESH_WITNESS')).toEqual([expect.stringContaining('this process has none')])
  })

  it('of a cluster is refused', () => {
    expect(() => cluster(2, { seed: 1 }).cutWitness()).toThrow('This cluster has no witness')
    expect(() => cluster(2, { seed: 1, witness: true }).cutWitness([2])).toThrow('Expected a member from 0 to 1')
    expect(() => cluster(2, { seed: 1, witness: true }).cutWitness(0 as never)).toThrow('a list of members')
  })
})

describe('a clear that is in flight', () => {
  it('fails on the smaller side, although the members that have not confirmed it count as dead', async () => {
    const t = await withWitness(3, 16_803)
    await t.until(products(t, 0).set('k', 1))
    // A slow process declares the others dead before it notices the loss of its quorum.
    t.slow(2, 600)
    await t.run('3s')
    t.cut([2], [0, 1], 'refuse')
    await t.run(100)
    expect(await errorOf(t, products(t, 2).clear())).toMatchObject({ code: 'ERR_MESH_UNAVAILABLE', outcome: 'unknown' })
    expect(await t.until(products(t, 0).get('k'))).toBe(1)
  })

  it.each([
    ['another member crashes', (t: Cluster) => t.crash(2)],
    ['another member is cut off', (t: Cluster) => t.cut([2], [0, 1])],
    ['its caller leaves', (t: Cluster) => void mesh(t, 0).leave()]
  ])('resolves on the larger side if %s', async (_, happen) => {
    const t = await withWitness(3, 16_804)
    await t.until(products(t, 0).set('k', 1))
    const clearing = products(t, 0).clear()
    happen(t)
    await t.until(clearing)
    expect(await t.until(products(t, 1).get('k'))).toBeUndefined()
  })
})
