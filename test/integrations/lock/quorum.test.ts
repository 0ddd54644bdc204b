/**
 * Locks, leaders and ticks follow the quorum of the mesh, whether it comes from `minMembers` or from a witness.
 *
 * @module-tag long
 */
import { describe, expect, it, vi } from 'vitest'
import type { Lease } from '../../../lib/integrations/lock.ts'
import type { ClusterOptions } from '../../../lib/testing.ts'
import { mesh, times } from '../../support/scenario.ts'
import { World } from './world.ts'

const TWO_MEMBERS = { options: { minMembers: 2 } }
const WITNESS = { witness: true }

const never = (): Promise<never> => new Promise(() => {})

describe.each([
  { policy: 'minMembers', options: TWO_MEMBERS },
  { policy: 'a witness', options: WITNESS }
])('the smaller side of a split, with $policy', ({ options }) => {
  async function split(): Promise<World> {
    const world = await World.of(3, {}, options)
    world.t.cut([0], [1, 2])
    await world.pass(3_000)
    return world
  }

  it('gives up a lock long before its ttl is over, and gets none that it has requested meanwhile', async () => {
    const world = await World.of(3, { ttl: '1m' }, options)
    const held = await world.until(world.locks(0).tryAcquire('report'))
    world.t.cut([0], [1, 2])
    const during = Promise.allSettled(times(12, i => world.locks(0).tryAcquire(`order-${i}`)))
    await world.pass(3_000)
    expect(held?.signal.reason).toMatchObject({
      code: 'ERR_MESH_LOCK_LOST',
      message: expect.stringMatching(/no quorum/)
    })
    expect(held?.isHeld).toBe(false)
    expect((await world.until(during)).filter(({ status }) => status === 'fulfilled')).toEqual([])
    expect(await world.until(world.locks(1).tryAcquire('order-1'))).toMatchObject({ isHeld: true })
  })

  it('fails `tryAcquire` at once, and `using` and `once` after their wait', async () => {
    const world = await split()
    const locks = world.locks(0)
    const noQuorum = { code: 'ERR_MESH_NO_QUORUM' }
    await expect(locks.tryAcquire('report')).rejects.toMatchObject(noQuorum)
    await expect(world.until(locks.once('tick', never, { wait: 100 }))).rejects.toMatchObject(noQuorum)
    await expect(world.until(locks.using('report', never, { wait: 100 }))).rejects.toMatchObject({
      code: 'ERR_MESH_LOCK_TIMEOUT',
      cause: noQuorum
    })
  })

  it('lets `using`, `once` and `lead` wait for the quorum, without reporting a fallback', async () => {
    const world = await split()
    const locks = world.locks(0)
    const work = vi.fn()
    const leadership = locks.lead('outbox', work)
    const calls = Promise.all([locks.using('report', work), locks.once('tick', work)])
    await world.pass(5_000)
    expect(work).not.toHaveBeenCalled()
    expect(mesh(world.t, 0).stats().fallbacksTotal).toBe(0)
    world.t.heal()
    await world.until(calls)
    await world.pass(5_000)
    expect(work).toHaveBeenCalledTimes(3)
    expect(leadership.isLeader).toBe(true)
  })
})

describe.each(['silent', 'refuse'] as const)('a cut of the kind %s', kind => {
  /** Member 0 and the last member compete for each office. The cut separates the first half of the members. */
  async function splitElections(size: number, offices: number, options: Partial<ClusterOptions>) {
    const world = await World.of(size, {}, options)
    const latest = new Map<string, Lease>()
    const overlaps: string[] = []
    const work = (lease: Lease): void => {
      if (latest.get(lease.name)?.signal.aborted === false) overlaps.push(lease.name)
      latest.set(lease.name, lease)
    }
    const campaign = (member: number) => times(offices, i => world.locks(member).lead(`office-${i}`, work))
    const first = campaign(0)
    await world.pass(500)
    const last = campaign(size - 1)
    const leaders = (): number[] => [first, last].map(side => side.filter(({ isLeader }) => isLeader).length)
    expect(leaders()).toEqual([offices, 0])
    const members = times(size, i => i)
    world.t.cut(members.slice(0, size >> 1), members.slice(size >> 1), kind)
    await world.pass(12_000)
    return { world, overlaps, leaders }
  }

  it('leaves the leaders on the side that wins the tie of 1 and 1', async () => {
    const { world, overlaps, leaders } = await splitElections(2, 10, WITNESS)
    expect(overlaps).toEqual([])
    expect(leaders()).toEqual(mesh(world.t, 0).hasQuorum ? [10, 0] : [0, 10])
  })

  it('moves the leaders from 2 members to the other 3', async () => {
    const { overlaps, leaders } = await splitElections(5, 10, WITNESS)
    expect(overlaps).toEqual([])
    expect(leaders()).toEqual([0, 10])
  })

  it.each([
    { policy: 'minMembers', options: { options: { minMembers: 4 } }, forgetsLocks: kind === 'refuse' },
    { policy: 'a witness', options: WITNESS, forgetsLocks: false }
  ])(
    'never gives a lock two holders if all its copies are cut off, with $policy',
    async ({ options, forgetsLocks }) => {
      // About 3 % of the locks have all three copies on the smaller side.
      const { overlaps, leaders } = await splitElections(7, 100, options)
      const [smaller, larger] = leaders()
      expect(overlaps).toEqual([])
      expect(smaller).toBe(0)
      expect(larger).toBeGreaterThan(80)
      if (forgetsLocks) expect(larger).toBe(100)
    }
  )
})

it('keeps the lock of one of two processes with a witness when the other crashes', async () => {
  const world = await World.of(2, {}, WITNESS)
  const held = await world.until(world.locks(0).tryAcquire('report'))
  world.t.crash(1)
  await world.pass(15_000)
  expect(held?.isHeld).toBe(true)
})

it('refuses and frees a lock whose grant arrives after the loss of the quorum', async () => {
  const world = await World.of(1)
  const granted = world.locks(0).tryAcquire('report')
  const hasQuorum = vi.spyOn(mesh(world.t, 0), 'hasQuorum', 'get').mockReturnValue(false)
  await expect(world.until(granted)).rejects.toMatchObject({ code: 'ERR_MESH_NO_QUORUM', key: 'report' })
  hasQuorum.mockRestore()
  expect(await world.until(world.locks(0).tryAcquire('report'))).toMatchObject({ isHeld: true })
})

describe('with minMembers', () => {
  it.each([1, 2, 3])('lets processes that find each other late run a tick once (seed %i)', async seed => {
    const world = await World.apart(3, { seed, ...TWO_MEMBERS })
    const work = vi.fn()
    const ran = Promise.all(times(3, i => world.locks(i).once('seed', work)))
    await world.pass(2_000)
    expect(work).not.toHaveBeenCalled()
    world.t.heal()
    expect((await world.until(ran)).sort()).toEqual([false, false, true])
    expect(work).toHaveBeenCalledOnce()
  })

  it.each([1, 2, 3])('shows a process that is found last what the others have run and hold (seed %i)', async seed => {
    const world = await World.apart(3, { seed, ...TWO_MEMBERS })
    const names = times(12, i => `job-${i}`)
    const work = vi.fn()
    const late = Promise.all(names.map(name => world.locks(2).once(name, work)))
    for (const name of names) void world.locks(2).using(name, work, { wait: '1m' })
    world.t.heal()
    world.t.cut([2], [0, 1])
    await world.until(Promise.all(names.map(name => world.locks(0).once(name, () => {}))))
    for (const name of names) expect(await world.until(world.locks(0).tryAcquire(name))).toBeDefined()
    world.t.heal()
    expect(await world.until(late)).not.toContain(true)
    await world.pass(1_000)
    expect(work).not.toHaveBeenCalled()
  })

  it('does not let a tick wait until the others have forgotten it', async () => {
    const world = await World.of(3, {}, TWO_MEMBERS)
    world.t.cut([0], [1, 2])
    await world.pass(6_000)
    const work = vi.fn()
    const ran = Promise.allSettled(times(2, i => world.locks(i).once('tick', work, { ttl: '2s' })))
    await world.pass(2_500)
    world.t.heal()
    expect(await world.until(ran)).toMatchObject([{ reason: { code: 'ERR_MESH_NO_QUORUM' } }, { value: true }])
    expect(work).toHaveBeenCalledOnce()
  })

  it('ends the wait of a tick when its signal aborts, and when the member leaves', async () => {
    const world = await World.of(1, {}, TWO_MEMBERS)
    const stopping = new AbortController()
    const cancelled = world.locks(0).once('a', never, { signal: stopping.signal })
    const left = world.locks(0).once('b', never)
    stopping.abort(new Error('stopped'))
    await expect(world.until(cancelled)).rejects.toThrow('stopped')
    void mesh(world.t, 0).leave()
    await expect(world.until(left)).rejects.toMatchObject({ code: 'ERR_MESH_LEFT' })
  })
})
