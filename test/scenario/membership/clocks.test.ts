import { beforeEach, describe, expect, it, vi } from 'vitest'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import { type Process, World } from '../../../lib/sim/world.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { cluster } from '../../../lib/testing.ts'
import { formed, keyOf, mesh, orOurError, products, times, watch, withProducts } from '../../support/scenario.ts'

const MINUTE_MS = 60_000
const DAY_MS = 86_400_000
const KEYS = times(40, i => `k${i}`)

/** The latest process of each member. */
const processes = new Map<string, Process>()
/** How long the clocks of a process have paused, all in all. */
const pausedMs = new Map<Process, number>()
/** The error of the wall clock with which the next process of a member starts. */
const startsOffMs = new Map<string, number>()

/** Machines whose clocks stop while they are paused, and machines that start with a wrong wall clock. */
beforeEach(() => {
  for (const map of [processes, pausedMs, startsOffMs]) map.clear()
  const { clockOf } = World.prototype
  vi.spyOn(World.prototype, 'clockOf').mockImplementation(function (this: World, process) {
    processes.set(process.name, process)
    process.wallSkewMs += startsOffMs.get(process.name) ?? 0
    const clock = clockOf.call(this, process)
    const monotonic = (): number => clock.monotonic() - (pausedMs.get(process) ?? 0)
    const after = (ms: number, fn: () => void): (() => void) => {
      const dueMs = monotonic() + ms
      const fire = (): void => {
        if (dueMs - monotonic() > 0.01) cancel = clock.after(dueMs - monotonic(), fire)
        else fn()
      }
      let cancel = clock.after(ms, fire)
      return () => cancel()
    }
    return { ...clock, monotonic, after }
  })
})

/** All clocks of these members stop meanwhile, as those of a paused virtual machine do. */
async function pauseMachines(t: Cluster, members: readonly number[], ms: number, meanwhile: () => Promise<unknown>) {
  for (const member of members) t.pause(member)
  await t.world.run(ms - 5_000)
  await t.until(meanwhile())
  await t.world.run(5_000)
  for (const member of members) {
    const process = processes.get(`member-${member}`) as Process
    pausedMs.set(process, (pausedMs.get(process) ?? 0) + ms)
    process.wallSkewMs -= ms
    t.resume(member)
  }
}

function writeAll(t: Cluster, by: number, value: string): Promise<unknown> {
  return products(t, by).setMany(KEYS.map(key => [key, value]))
}

/** The value that each member reads, and whether it can write. */
async function check(t: Cluster, value: string, members = t.meshes.map((_, index) => index)): Promise<void> {
  for (const member of members) {
    const cache = products(t, member)
    const found = await t.until(Promise.all(KEYS.map(key => orOurError(cache.get(key)))))
    expect([...new Set(found)], `member ${member}`).toEqual([value])
    await t.until(Promise.all(KEYS.map(key => cache.set(`${key} of ${member}`, 1))))
  }
}

const start = (member: ReturnType<typeof mesh>): unknown => member.cache('products', { ttl: '30d' })
const memberCounts = (t: Cluster): number[] => t.meshes.map(({ members }) => members.length)
const readyOf = (t: Cluster, member: number) => mesh(t, member).health().ready

describe('a paused machine whose clocks stopped', () => {
  it.each([
    [2, [0], 61_000],
    [3, [0], 10 * MINUTE_MS],
    [5, [0, 1], 5 * MINUTE_MS],
    [5, [0, 1, 2], 5 * MINUTE_MS],
    [12, [0], 2 * MINUTE_MS]
  ])(
    'takes over the clock of the others at once (of %i members, %j for %i ms)',
    { tags: ['long'] },
    async (size, paused, ms) => {
      const t = await formed(size, { seed: 5_200 + size, start })
      await t.until(writeAll(t, 0, 'old'))
      await pauseMachines(t, paused, ms, () => writeAll(t, size - 1, 'new'))
      await t.world.run(2_000)
      await check(t, 'new')
      expect(memberCounts(t)).toEqual(times(size, () => size))
      expect(t.meshes.map(member => member.health().ready)).toEqual(times(size, () => ({ ok: true, reasons: [] })))
    }
  )

  it('refuses no link whose second hello comes late', { tags: ['long'] }, async () => {
    const t = await withProducts(8, 1)
    const codes: string[] = []
    for (const member of t.meshes) member.on('warning', ({ code }) => codes.push(code))
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 1] as const)))
    for (const index of [0, 1, 2, 3]) t.pause(index, { withClocks: true })
    await t.run('10m')
    for (const index of [0, 1, 2, 3]) t.resume(index)
    await t.run('10s')
    expect(t.meshes.map(({ members }) => members.length)).toEqual(times(8, () => 8))
    expect(codes).not.toContain('CACHEMESH_LINK_REFUSED')
  })

  it('does so each time, also after many short pauses', { tags: ['long'] }, async () => {
    const t = await formed(4, { seed: 5_211, start })
    for (const value of times(5, i => `${i}`)) {
      await pauseMachines(t, [0], 40_000, () => writeAll(t, 1, value))
      await t.world.run(2_000)
      await check(t, value)
    }
    expect(memberCounts(t)).toEqual([4, 4, 4, 4])
  })

  it('is ready afterwards, although most of the others have departed meanwhile', { tags: ['long'] }, async () => {
    const t = await formed(5, { seed: 5_212, start })
    await pauseMachines(t, [0], 2 * MINUTE_MS, async () => {
      for (const member of [2, 3, 4]) t.crash(member)
    })
    await t.world.run(10_000)
    expect(mesh(t, 0).members).toHaveLength(2)
    expect(readyOf(t, 0)).toEqual({ ok: true, reasons: [] })
  })

  it('does so while another member restarts', async () => {
    const t = await formed(4, { seed: 5_210, start })
    await t.until(writeAll(t, 0, 'old'))
    await pauseMachines(t, [0], 5 * MINUTE_MS, () => writeAll(t, 1, 'new'))
    t.restart(2)
    await t.world.run(5_000)
    await check(t, 'new')
  })
})

describe('a machine with a wrong wall clock', () => {
  it.each([1, 3])(
    'takes over the clock of the %i members that it joins, and does not move it',
    { tags: ['long'] },
    async size => {
      for (const offMs of [-50 * 365 * DAY_MS, -10 * MINUTE_MS, 10 * MINUTE_MS, 3 * DAY_MS]) {
        const t = cluster(size + 1, { seed: 5_220, start })
        t.crash(size)
        await t.run('4s')
        await t.until(writeAll(t, 0, 'v'))
        const clockMs = (): number => t.partsOf(0).meshClock.now() - t.now
        const beforeMs = clockMs()
        startsOffMs.set(`member-${size}`, offMs)
        t.restart(size)
        await t.world.run(4_000)
        await check(t, 'v')
        expect(clockMs() - beforeMs).toBeLessThan(10)
        expect(t.meshes.map(member => member.stats().linksRefusedTotal)).toEqual(times(size + 1, () => 0))
      }
    }
  )

  it.each([30_000, 5 * MINUTE_MS])(
    'gives the clock of the mesh to the thread of a process (%i ms off)',
    async offMs => {
      const t = await formed(3, { seed: 5_221, start, options: index => ({ weight: index === 1 ? 0 : 1 }) })
      const clockMs = (): number => t.partsOf(0).meshClock.now() - t.now
      const beforeMs = clockMs()
      t.crash(2)
      await t.run('4s')
      // The thread meets its application first.
      t.cut([2], [0])
      t.restart(2, { clockAheadMs: offMs })
      await t.run('500ms')
      expect(memberCounts(t)[2]).toBeGreaterThan(1)
      t.heal()
      await t.run('5s')
      expect(clockMs() - beforeMs).toBeLessThan(100)
      expect(memberCounts(t)).toEqual([3, 3, 3])
    }
  )

  it.each([30_000, 5 * MINUTE_MS])(
    'has two processes that meet each other before the mesh (%i ms off)',
    async offMs => {
      const t = await formed(5, { seed: 5_222, start })
      await t.until(writeAll(t, 0, 'v'))
      const clockMs = (): number => t.partsOf(0).meshClock.now() - t.now
      const beforeMs = clockMs()
      for (const member of [3, 4]) t.crash(member)
      await t.run('4s')
      t.cut([3, 4], [0, 1, 2])
      for (const member of [3, 4]) t.restart(member, { clockAheadMs: offMs })
      await t.run('300ms')
      t.heal()
      await t.run('8s')
      expect(clockMs() - beforeMs).toBeLessThan(100)
      expect(memberCounts(t)).toEqual([5, 5, 5, 5, 5])
    }
  )

  it('can be among members that start together', async () => {
    for (const offMs of [-50 * 365 * DAY_MS, 3 * DAY_MS]) {
      startsOffMs.set('member-1', offMs)
      const t = await formed(3, { seed: 5_230, start })
      await t.until(writeAll(t, 0, 'v'))
      await check(t, 'v')
      expect(memberCounts(t)).toEqual([3, 3, 3])
    }
  })

  it('loses no files when all machines start again, and one of them with a clock that was set back', async () => {
    const t = await formed(3, { seed: 5_232, start, options: { persist: 'cache' } })
    await t.until(writeAll(t, 0, 'v'))
    await t.run('2s')
    startsOffMs.set('member-1', -10 * MINUTE_MS)
    for (const member of [0, 1, 2]) t.crash(member)
    for (const member of [1, 0, 2]) t.restart(member)
    await t.run('8s')
    await check(t, 'v')
  })

  it('does not take the clock of a member back behind the values from its files', async () => {
    const t = await formed(2, { seed: 5_233, start, options: index => (index === 1 ? { persist: 'cache' } : {}) })
    await t.until(writeAll(t, 0, 'v'))
    await t.run('2s')
    for (const member of [0, 1]) t.crash(member)
    t.cut([0], [1])
    for (const member of [0, 1]) t.restart(member, { clockAheadMs: -50_000 })
    await t.run('16s')
    t.heal()
    await t.run('5s')
    await check(t, 'v')
    await t.until(products(t, 1).clear())
    expect(await t.until(products(t, 1).getMany(KEYS))).toEqual(KEYS.map(() => undefined))
  })

  it('does not matter to running members when all wall clocks are corrected', async () => {
    const t = await formed(3, { seed: 5_231, start })
    await t.until(writeAll(t, 0, 'v'))
    for (const ms of [10 * MINUTE_MS, -20 * MINUTE_MS]) {
      for (const member of [0, 1, 2]) {
        t.jumpClock(member, ms)
        await t.world.run(1_000)
        await check(t, 'v')
      }
    }
    expect(memberCounts(t)).toEqual([3, 3, 3])
  })

  it('lets no frozen member answer with an old value if its wall clock was set back meanwhile', async () => {
    const t = await withProducts(3, 9740, { backups: 1 })
    const key = keyOf(t, 0)
    await t.until(products(t, 0).set(key, 'old'))
    t.pause(0)
    await t.run('6s')
    await t.until(products(t, 1).set(key, 'new'))
    t.jumpClock(0, -3_600_000)
    t.resume(0)
    expect(await t.until(products(t, 0).get(key))).toBe('new')
  })

  it('keeps no caller waiting when a wall clock is set back', async () => {
    const t = await formed(3, { seed: 5_233, start })
    t.jumpClock(1, -10 * MINUTE_MS)
    const write = watch(t, products(t, 0).setMany(KEYS.map(key => [key, 'v'])))
    await t.run('100ms')
    expect(write.state).toBe('fulfilled')
  })
})

/** The last member starts while it cannot reach the others, with a wrong clock, and writes something. */
async function startedApart(size: number, offMs: number, warned: string[] = []): Promise<Cluster> {
  const log = { ...noLog, warn: (o: object, text: string) => 'code' in o && warned.push(`${o.code}: ${text}`) }
  const t = cluster(size, { seed: 5_240, start, options: { log } })
  const last = size - 1
  t.crash(last)
  await t.run('4s')
  await t.until(writeAll(t, 0, 'v'))
  t.cut(
    [last],
    times(last, i => i)
  )
  startsOffMs.set(`member-${last}`, offMs)
  t.restart(last)
  await t.world.run(15_000)
  await t.until(products(t, last).set('own', 1))
  warned.length = 0
  t.heal()
  await t.world.run(5_000)
  return t
}

describe('a process that has run apart, with a wrong clock', () => {
  it.each([
    [2, 3 * DAY_MS],
    [2, -3 * DAY_MS],
    [3, -10 * MINUTE_MS],
    [3, 45_000]
  ])('joins the others if any clock can go forward (%i members, %i ms off)', async (size, offMs) => {
    const t = await startedApart(size, offMs)
    await check(t, 'v')
    expect(memberCounts(t)).toEqual(times(size, () => size))
  })

  it('stays apart if its clock is ahead of most others, says so, and joins when it is restarted', {
    tags: ['long']
  }, async () => {
    const warned: string[] = []
    const t = await startedApart(3, 5 * MINUTE_MS, warned)
    const reason = expect.stringMatching(/2 members refuse this one, .* 5 min ahead of theirs\. Restart this process/)
    expect(readyOf(t, 2)).toEqual({ ok: false, reasons: [reason] })
    await t.world.run(10 * MINUTE_MS)
    expect(warned.filter(line => line.startsWith('CACHEMESH_CLOCK'))).toHaveLength(1)
    expect([0, 1].map(member => readyOf(t, member).ok)).toEqual([true, true])
    await check(t, 'v', [0, 1])
    expect(await t.until(products(t, 2).get('own'))).toBe(1)
    t.restart(2)
    await t.world.run(5_000)
    await check(t, 'v')
    expect(readyOf(t, 2).ok).toBe(true)
  })

  it('is ready again when the members that refused it have departed', async () => {
    const t = await startedApart(3, 5 * MINUTE_MS)
    expect(readyOf(t, 2).ok).toBe(false)
    for (const member of [0, 1]) t.crash(member)
    await t.world.run(2 * MINUTE_MS)
    expect(readyOf(t, 2)).toEqual({ ok: true, reasons: [] })
  })

  it('does not move the clock of the others if it can take over theirs', async () => {
    const t = await formed(3, { seed: 5_242, start })
    await t.until(writeAll(t, 0, 'v'))
    const clockOf = (index: number): number => t.partsOf(index).meshClock.now() - t.now
    const before = clockOf(0)
    startsOffMs.set('member-2', 30_000)
    t.crash(2)
    await t.run('4s')
    t.restart(2)
    await t.run('5s')
    for (const index of [0, 1, 2]) expect(Math.abs(clockOf(index) - before)).toBeLessThan(100)
    await check(t, 'v')
  })

  it('does not move the clock of members that have begun the mesh, and have made no version', {
    tags: ['long']
  }, async () => {
    // Only some starts leave a member that has neither joined a mesh that serves nor begun an epoch.
    for (const seed of times(12, i => 5_243 + i)) {
      const t = cluster(3, { seed })
      t.crash(2)
      await t.run('4s')
      const clockMs = (): number => t.partsOf(0).meshClock.now() - t.now
      const beforeMs = clockMs()
      t.restart(2, { clockAheadMs: 30_000 })
      await t.run('2s')
      expect(clockMs() - beforeMs).toBeLessThan(100)
    }
  })

  it('takes over the clock of members without a weight if they refuse its own', async () => {
    const t = cluster(4, { seed: 1, newIds: true, options: index => ({ weight: index === 0 ? 1 : 0 }) })
    const clients = [1, 2, 3]
    for (const client of clients) t.crash(client)
    await t.run('12s')
    // Each client meets the data member first, so it keeps the clock of that one.
    for (const client of clients) {
      t.cut(
        [client],
        clients.filter(other => other !== client)
      )
      t.restart(client)
      await t.run(300)
      t.heal()
    }
    await t.run('5s')
    t.crash(0)
    await t.run('1s')
    t.restart(0, { clockAheadMs: 120_000 })
    await t.run('10s')
    expect(mesh(t, 0).members).toHaveLength(4)
  })

  it('takes over the clock of the others if it has only loaded values so far', async () => {
    const t = await formed(3, { seed: 5_241, start })
    await t.until(writeAll(t, 0, 'v'))
    t.crash(2)
    await t.run('4s')
    t.cut([2], [0, 1])
    startsOffMs.set('member-2', 5 * MINUTE_MS)
    t.restart(2)
    const load = async (): Promise<string> => 'loaded'
    const loading = mesh(t, 2).cache('loading', { ttl: '1h', load })
    expect(await t.until(loading.get('k'))).toBe('loaded')
    t.heal()
    await t.world.run(5_000)
    await check(t, 'v')
    expect(memberCounts(t)).toEqual([3, 3, 3])
    expect(await t.until(loading.get('k'))).toBe('loaded')
  })

  it('is found by another region, and both regions then have one clock', async () => {
    for (const member of [2, 3]) startsOffMs.set(`member-${member}`, 5 * MINUTE_MS)
    const t = cluster(4, { seed: 5_250, start, options: index => ({ region: index < 2 ? 'eu' : 'us' }) })
    t.cut([0, 1], [2, 3])
    await t.run('20s')
    for (const member of [0, 2]) await t.until(writeAll(t, member, `by ${member}`))
    t.heal()
    await t.world.run(MINUTE_MS)
    const clocks = t.meshes.map((_, index) => t.partsOf(index).meshClock.now())
    expect(Math.max(...clocks) - Math.min(...clocks)).toBeLessThan(1_000)
  })
})

it.each([5_260, 910_005_260])(
  'a mesh that is ahead of all its wall clocks loses that lead with time (seed %i)',
  async seed => {
    const t = await formed(3, { seed, start })
    for (const process of processes.values()) process.wallSkewMs -= MINUTE_MS
    // Only the highest clock loses all of it. The others lag by a network delay, and catch up when a frame is faster.
    const leadMs = (): number => Math.max(...times(3, member => t.partsOf(member).meshClock.now())) - t.now
    const beforeMs = leadMs()
    await t.world.run(100_000)
    expect(beforeMs - leadMs()).toBeCloseTo(10, 1)
  }
)

it.each([undefined, 'cache'])(
  'a member that began alone with a later clock keeps and clears values (persist: %s)',
  async persist => {
    const t = await formed(2, {
      seed: 9721,
      options: { persist },
      start: m => m.cache('products', { ttl: '5m', backups: 0 })
    })
    t.restart(1, { clockAheadMs: 120 * MINUTE_MS })
    t.cut([0], [1])
    await t.run('20s')
    t.heal()
    await t.run('20s')
    await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'v'])))
    await t.run('5s')
    if (persist !== undefined) for (const member of [0, 1]) t.restart(member)
    await t.run('20s')
    expect(await t.until(products(t, 0).size())).toBe(KEYS.length)
    await t.until(products(t, 0).clear())
    expect(await t.until(products(t, 0).size())).toBe(0)
  }
)

it('files from the future leave neither their time nor their clears in a member', async () => {
  const t = await formed(2, {
    seed: 9722,
    options: { persist: 'cache' },
    start: m => m.cache('products', { ttl: '5m' })
  })
  t.crash(0)
  t.restart(1, { clockAheadMs: 120 * MINUTE_MS })
  await t.run('20s')
  await t.until(products(t, 1).clear())
  await t.run('2s')
  t.crash(1)
  for (const member of [0, 1]) {
    t.restart(member, { clockAheadMs: 0 })
    await t.run('20s')
  }
  await t.until(products(t, 0).setMany(KEYS.map(key => [key, 'v'])))
  await t.run('5s')
  expect(await t.until(products(t, 0).size())).toBe(KEYS.length)
})

it('a member says how far its files are ahead of a mesh that began with a slow clock', async () => {
  const t = await withProducts(2, 9723, {}, { options: { persist: 'cache' } })
  await t.run('2s')
  for (const member of [0, 1]) t.crash(member)
  t.diskOf(0).removeFiles()
  t.restart(0, { clockAheadMs: -10 * MINUTE_MS })
  await t.run('4s')
  t.restart(1)
  const warnings: string[] = []
  mesh(t, 1).on('warning', ({ message }) => warnings.push(message))
  await t.run('4s')
  expect(warnings.join()).toContain('10 min ahead of the clock of the mesh')
})

describe('a member that began alone with another clock', () => {
  const AHEAD_MS = 120 * MINUTE_MS
  const set = (t: Cluster, member: number, value = 'v') =>
    t.until(products(t, member).setMany(KEYS.map(key => [key, value])))
  const withFiles = (count: number) =>
    formed(count, { seed: 1, options: { persist: 'cache' }, start: m => m.cache('products', { ttl: '5m' }) })

  async function beginAlone(t: Cluster, others: number[], clockAheadMs: number, aloneMs = 20_000): Promise<void> {
    t.restart(1, { clockAheadMs })
    t.cut(others, [1])
    await t.run(aloneMs)
    t.heal()
    await t.run('90s')
  }

  it('remembers its deletes if the others have older files', async () => {
    const t = await withFiles(2)
    await set(t, 0)
    await t.run('3s')
    t.crash(0)
    await t.run('9s')
    await t.until(products(t, 1).deleteMany(KEYS))
    await t.run('3s')
    t.restart(1, { clockAheadMs: AHEAD_MS })
    t.restart(0)
    t.cut([0], [1])
    await t.run('20s')
    await t.until(products(t, 0).set('own', 1))
    t.heal()
    await t.run('40s')
    expect(await t.until(products(t, 0).size())).toBe(1)
  })

  it('stays apart until its restart if it has read a clear from the future', { tags: ['long'] }, async () => {
    const t = await withFiles(3)
    for (const member of [0, 2]) t.crash(member)
    t.restart(1, { clockAheadMs: AHEAD_MS })
    await t.run('10s')
    await t.until(products(t, 1).clear())
    await t.world.run(15 * MINUTE_MS)
    t.crash(1)
    for (const member of [0, 2]) t.restart(member)
    await t.run('20s')
    await beginAlone(t, [0, 2], 0, 9_000)
    await set(t, 0)
    await check(t, 'v', [0, 2])
    expect(memberCounts(t)).toEqual([2, 1, 2])
    t.restart(1)
    await t.run('20s')
    await check(t, 'v')
  })

  it('brings later values back from its files', async () => {
    const t = await withFiles(2)
    await t.until(products(t, 0).invalidateTag('x'))
    await t.run('3s')
    await beginAlone(t, [0], AHEAD_MS)
    await set(t, 0)
    await t.run('5s')
    t.crash(0)
    t.restart(1, { clockAheadMs: 0 })
    await t.run('20s')
    expect(await t.until(products(t, 1).size())).toBe(KEYS.length)
  })

  it('waits only a minute for members that are not back', async () => {
    const t = await withFiles(5)
    await t.run('3s')
    times(5, member => t.crash(member))
    for (const member of [0, 2]) t.restart(member)
    await t.run('15s')
    await beginAlone(t, [0, 2], AHEAD_MS)
    await t.until(Promise.all(KEYS.map(key => products(t, 0).update(key, () => 'v'))))
    expect(await t.until(products(t, 0).size())).toBe(KEYS.length)
  })

  it('merges after a later split', async () => {
    const t = await formed(2, { seed: 1, start: m => m.cache('products', { ttl: '5m', merge: () => 'both' }) })
    await beginAlone(t, [0], AHEAD_MS)
    t.cut([0], [1])
    await t.run('15s')
    for (const member of [0, 1]) await set(t, member, `by ${member}`)
    t.heal()
    await t.run('30s')
    expect(await t.until(Promise.all(KEYS.map(key => products(t, 0).get(key))))).toEqual(KEYS.map(() => 'both'))
  })
})

it.each([5, 16, 32])('a newcomer brings no refused clock into the mesh (seed %i)', async seed => {
  const t = await withProducts(5, seed, { ttl: '1h' })
  for (const member of [3, 4]) await t.until(mesh(t, member).leave())
  await t.until(writeAll(t, 0, 'v'))
  t.restart(3, { clockAheadMs: 120 * MINUTE_MS })
  t.cut([0, 1, 2], [3])
  await t.run('6s')
  await t.until(products(t, 3).set('alone', 'v'))
  t.heal()
  t.restart(4)
  await t.run('5s')
  await check(t, 'v', [0])
})
