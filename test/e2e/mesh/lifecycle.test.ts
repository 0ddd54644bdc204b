/**
 * The four hours that matter to an application, with real processes: start, crash, deploy and `node:cluster`. All other
 * behaviour is proven in the simulator. These tests wait for events, so a busy machine makes them slow and not red.
 */
import { afterEach, beforeEach, describe, expect, it } from 'vitest'
import { allReady, type MemberProcess, Processes, until, viewsOf } from '../processes.ts'
import { clusterWorkers } from './workers.ts'

/** The calls wait for their answer, however busy the machine is. */
const PLAN = { name: 'shop', requestTimeout: '60s' } as const
const KEYS = Array.from({ length: 100 }, (_, i) => `cart ${i}`)
const CARTS = { how: 'getMany', cache: 'plain', keys: KEYS, times: 1 } as const
const ALL_CARTS = { [JSON.stringify({ value: KEYS.map(key => `of ${key}`) })]: 1 }

describe('processes of one application', () => {
  let processes: Processes
  let members: [MemberProcess, MemberProcess, MemberProcess]

  beforeEach(async () => {
    processes = new Processes()
    members = (await processes.mesh(3, PLAN)) as typeof members
  })

  afterEach(() => processes.end())

  it('start: they form one mesh, and a missing key is loaded once for a thousand callers in each', async () => {
    const [view, ...others] = await viewsOf(members)
    expect(view).toHaveLength(3)
    expect(others).toEqual([view, view])
    const lamp = { how: 'get', keys: ['lamp'], times: 1_000 } as const
    const outcomes = await Promise.all(members.map(member => member.ask('read', lamp)))
    expect(outcomes).toEqual(Array(3).fill({ '{"value":"loaded lamp"}': 1_000 }))
    expect(processes.loads.length - (await loadsWithoutMesh(members))).toBeLessThanOrEqual(1)
  })

  it('crash: the others keep all values, read them without a failure, and forget the dead process', async () => {
    const [killed, ...others] = members
    await fillCarts(killed)
    await Promise.all(others.map(member => member.ask('startReading', KEYS)))
    await killed.kill()
    await until('the killed process disappears from every view', async () => {
      return (await viewsOf(others)).every(view => view.length === 2)
    })
    expect(await Promise.all(others.map(member => member.ask('read', CARTS)))).toEqual([ALL_CARTS, ALL_CARTS])
    const readings = await Promise.all(others.map(member => member.ask('stopReading')))
    expect(readings.flatMap(({ failures }) => failures)).toEqual([])
  })

  it('deploy: each process is replaced in turn, and the new ones have all values', async () => {
    await fillCarts(members[0])
    const running: MemberProcess[] = [...members]
    for (const old of members) {
      running.push(await processes.member(PLAN))
      await allReady(running, 4)
      running.shift()
      await old.ask('leave')
      await old.kill()
      await allReady(running, 3)
    }
    expect(await Promise.all(running.map(member => member.ask('read', CARTS)))).toEqual(Array(3).fill(ALL_CARTS))
  })
})

it('cluster: the workers of node:cluster form one mesh, each with its own port', async () => {
  await using workers = await clusterWorkers()
  await workers.expectOneMesh()
})

it('hardened: a process that forbids code generation from strings is a member like any other', async () => {
  const processes = new Processes()
  try {
    const usual = await processes.member(PLAN)
    const hardened = processes.start({ NODE_OPTIONS: '--disallow-code-generation-from-strings' })
    await hardened.ask('create', PLAN)
    await allReady([usual, hardened], 2)
    await fillCarts(hardened)
    expect(await Promise.all([usual, hardened].map(member => member.ask('read', CARTS)))).toEqual([
      ALL_CARTS,
      ALL_CARTS
    ])
  } finally {
    await processes.end()
  }
})

async function fillCarts(member: MemberProcess): Promise<void> {
  await Promise.all(KEYS.map(key => member.ask('set', key, `of ${key}`)))
  await member.ask('waitForBackups')
}

/** On a busy machine, a caller may wait for the mesh in vain. Its process then loads the key itself (requests.md Q4). */
async function loadsWithoutMesh(members: readonly MemberProcess[]): Promise<number> {
  const stats = await Promise.all(members.map(member => member.ask('stats')))
  return stats.reduce((sum, { loadsUnstoredTotal }) => sum + loadsUnstoredTotal, 0)
}
