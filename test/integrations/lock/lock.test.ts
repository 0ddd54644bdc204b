import { describe, expect, it, vi } from 'vitest'
import { createLocks, type Lease, type Lock } from '../../../lib/integrations/lock.ts'
import { keyOf, mesh, times } from '../../support/scenario.ts'
import { sleep, World } from './world.ts'

const never = (): Promise<never> => new Promise(() => {})

async function acquired(world: World, index: number, name = 'report'): Promise<Lock> {
  const lock = await world.until(world.locks(index).tryAcquire(name))
  if (lock === undefined) throw new Error(`Member ${index} did not get the lock.`)
  return lock
}

function warningsOf(world: World, index: number): string[] {
  return mesh(world.t, index)
    .memberStats()
    .warnings.map(({ code }) => code)
}

describe('tryAcquire', () => {
  it('gives the lock to one process, and after its release to the next one with a higher token', async () => {
    const world = await World.of(3)
    const first = await acquired(world, 0)
    expect(await world.until(world.locks(1).tryAcquire('report'))).toBeUndefined()
    await world.until(first.release())
    expect([first.isHeld, first.signal.aborted]).toEqual([false, true])
    const second = await acquired(world, 1)
    expect(Number.isSafeInteger(second.token)).toBe(true)
    expect(second.token).toBeGreaterThan(first.token)
  })

  it('renews the lease for as long as the lock is held', async () => {
    const world = await World.of(2, { ttl: '1s' })
    const lock = await acquired(world, 0)
    await world.pass(3_000)
    expect(lock.isHeld).toBe(true)
    expect(await world.until(world.locks(1).tryAcquire('report'))).toBeUndefined()
  })

  it('frees the lock of a crashed process after the ttl, and not before', async () => {
    const world = await World.of(3, { ttl: '3s' })
    await acquired(world, 0)
    world.t.crash(0)
    await world.pass(2_500)
    expect(await world.until(world.locks(1).tryAcquire('report'))).toBeUndefined()
    await world.pass(600)
    await acquired(world, 1)
  })

  it('notices a blocked event loop before any timer has run, and then leaves the next holder alone', async () => {
    const world = await World.of(2, { ttl: '1s' })
    const stalled = await acquired(world, 0)
    await world.t.run('2s')
    const clock = vi.spyOn(performance, 'now').mockReturnValue(performance.now() + 2_000)
    expect(stalled.isHeld).toBe(false)
    clock.mockRestore()
    expect(stalled.signal.reason).toMatchObject({ code: 'ERR_MESH_LOCK_LOST', key: 'report' })
    expect(warningsOf(world, 0)).toContain('CACHEMESH_LOCK_LOST')
    await acquired(world, 1)
    await world.until(stalled.release())
    expect(await world.until(world.locks(0).tryAcquire('report'))).toBeUndefined()
  })

  it('aborts the signal at the next renewal if the mesh has lost the lease', async () => {
    const world = await World.of(2, { ttl: '4s' })
    const lock = await acquired(world, 0)
    await world.until(mesh(world.t, 1).cache('locks').delete('report'))
    await acquired(world, 1)
    await world.pass(1_100)
    expect(lock.signal.reason.message).toMatch(/no longer has its lease/)
  })

  it('keeps the lock while its primary hangs', { tags: ['long'] }, async () => {
    const world = await World.of(3)
    world.locks(0)
    const name = keyOf(world.t, 1, { cache: 'locks' })
    const lock = await acquired(world, 0, name)
    await world.pass(2_400)
    world.t.pause(1)
    await world.pass(12_000)
    expect(lock.isHeld).toBe(true)
    expect(await world.until(world.locks(2).tryAcquire(name))).toBeUndefined()
  })

  it('keeps held locks in a full member', { tags: ['long'] }, async () => {
    const world = await World.of(3, {}, { options: { memory: '300kb' } })
    const names = times(100, i => `order-${i}`)
    await world.until(Promise.all(names.map(name => world.locks(0).tryAcquire(name))))
    const pages = mesh(world.t, 1).cache('pages', { ttl: '1h' })
    for (let round = 0; round < 30; round++)
      await world.until(pages.setMany(times(50, i => [`${round}/${i}`, 'x'.repeat(1_000)])))
    expect(pages.stats().evictions).toBeGreaterThan(100)
    const again = await world.until(Promise.all(names.map(name => world.locks(2).tryAcquire(name))))
    expect(again.filter(Boolean)).toEqual([])
  })
})

describe('using', () => {
  it('runs the work of all processes one at a time, and in each process in the order of the calls', async () => {
    const world = await World.of(3)
    const log: string[] = []
    const work = (call: string) => async () => {
      log.push(call)
      await sleep(20)
      log.push(call)
      return call
    }
    const calls = times(9, i => `${i % 3}/${i}`)
    const results = calls.map((call, i) => world.locks(i % 3).using('report', work(call)))
    expect(await world.until(Promise.all(results))).toEqual(calls)
    const begun = log.filter((_, i) => i % 2 === 0)
    expect(log.filter((_, i) => i % 2 === 1)).toEqual(begun)
    expect(begun.filter(call => call.startsWith('1/'))).toEqual(['1/1', '1/4', '1/7'])
    expect(times(3, i => warningsOf(world, i)).flat()).toEqual([])
  })

  it('gives another process its turn while one takes the lock again and again', async () => {
    const world = await World.of(2)
    let turns = 0
    for (let i = 0; i < 100; i++) void world.locks(0).using('report', () => sleep(200).then(() => turns++))
    await world.pass(50)
    expect(await world.until(world.locks(1).using('report', () => turns))).toBe(1)
  })

  it('releases the lock if the work throws', async () => {
    const world = await World.of(2)
    const failing = world.locks(0).using('report', () => Promise.reject(new Error('no paper')))
    await expect(world.until(failing)).rejects.toThrow('no paper')
    await acquired(world, 1)
  })

  it.each([
    ['another process', 1],
    ['the same process', 0]
  ])('gives up after `wait` if %s holds the lock', async (_, index) => {
    const world = await World.of(2)
    void world.locks(0).using('report', never)
    await world.pass(50)
    const work = vi.fn()
    const waiting = world.locks(index).using('report', work, { wait: '300ms' })
    await expect(world.until(waiting)).rejects.toMatchObject({ code: 'ERR_MESH_LOCK_TIMEOUT', retryable: true })
    expect(work).not.toHaveBeenCalled()
  })

  it('stops waiting when its signal aborts, and lets the next caller go on', async () => {
    const world = await World.of(2)
    const lock = await acquired(world, 0)
    const request = new AbortController()
    const cancelled = world.locks(1).using('report', () => 'first', { signal: request.signal })
    const next = world.locks(1).using('report', () => 'second')
    await world.pass(100)
    request.abort(new Error('client has gone'))
    await expect(world.until(cancelled)).rejects.toThrow('client has gone')
    void lock.release()
    expect(await world.until(next)).toBe('second')
  })
})

describe('lead', () => {
  async function election(work: (lease: Lease) => unknown = () => {}) {
    const world = await World.of(3)
    const candidates = times(3, i => world.locks(i).lead('outbox', work))
    await world.pass(500)
    const leaders = (): number[] => candidates.flatMap(({ isLeader }, i) => (isLeader ? [i] : []))
    return { world, candidates, leaders }
  }

  it('keeps one leader, although its work has returned', async () => {
    const work = vi.fn()
    const { world, leaders } = await election(work)
    await world.pass(2_000)
    expect([leaders().length, work.mock.calls.length]).toEqual([1, 1])
  })

  it('hands over at `stop`, but only when the work has settled', async () => {
    const log: string[] = []
    const { world, candidates, leaders } = await election(async ({ signal }) => {
      log.push('begun')
      await new Promise(resolve => signal.addEventListener('abort', resolve))
      await sleep(1_000)
      log.push('ended')
    })
    const [first = -1] = leaders()
    await world.until(candidates[first]?.stop() ?? never())
    await world.pass(500)
    expect(log).toEqual(['begun', 'ended', 'begun'])
    expect(leaders()).toHaveLength(1)
    expect(leaders()).not.toContain(first)
  })

  it('hands over when the leader leaves the mesh', async () => {
    const { world, leaders } = await election()
    const [first = -1] = leaders()
    await world.until(mesh(world.t, first).leave())
    await world.pass(500)
    expect(leaders()).toHaveLength(1)
    expect(leaders()).not.toContain(first)
  })

  it('steps down with a warning if the work throws', async () => {
    const work = vi.fn().mockRejectedValueOnce(new Error('no database'))
    const { world, leaders } = await election(work)
    const warned = times(3, i => i).filter(i => warningsOf(world, i).includes('CACHEMESH_LEADER_FAILED'))
    expect([warned.length, leaders().length, work.mock.calls.length]).toEqual([1, 1, 2])
    expect(leaders()).not.toEqual(warned)
  })
})

describe('once', () => {
  it('runs each tick in one process, and not again after it has finished', async () => {
    const world = await World.of(3)
    const work = vi.fn()
    const ran = await world.until(Promise.all(times(3, i => world.locks(i).once('cleanup:10:00', work))))
    expect(ran.filter(Boolean)).toHaveLength(1)
    expect(await world.until(world.locks(0).once('cleanup:10:00', work))).toBe(false)
    expect(await world.until(world.locks(0).once('cleanup:10:01', work))).toBe(true)
    expect(work).toHaveBeenCalledTimes(2)
  })
})

it('says what is wrong with an argument', async () => {
  const world = await World.of(1)
  const locks = world.locks(0)
  const member = mesh(world.t, 0)
  expect(() => createLocks(member, { ttl: 30 })).toThrow(
    "Expected the ttl of a lock to be a duration from 1 s to 1 d, got 30. Write '10s', or a number of milliseconds."
  )
  expect(() => createLocks(member, { ttl: Temporal.Duration.from('PT10S') })).not.toThrow()
  expect(() => createLocks(member, { ttl: Temporal.Duration.from('P2D') })).toThrow('from 1 s to 1 d, got P2D.')
  expect(() => locks.lead('outbox', undefined as never)).toThrow(/the work in lead to be a function/)
  await expect(locks.tryAcquire('')).rejects.toThrow(/the name in tryAcquire to be a string/)
  await expect(locks.using('a', never, { timeout: 1 } as never)).rejects.toThrow(/'timeout'.*are ttl, wait, signal/)
  await expect(locks.using('a', never, { signal: 1 } as never)).rejects.toThrow(/signal to be an AbortSignal/)
})
