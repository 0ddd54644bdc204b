import { describe, expect, it } from 'vitest'
import type { MeshEvents } from '../../../lib/api/mesh.ts'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import type { LinkEvents } from '../../../lib/base/ports/transport.ts'
import { seeds } from '../../../lib/cluster/discovery/sources.ts'
import { Process } from '../../../lib/sim/world.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { formed, keyOf, mesh, newcomer } from '../../support/scenario.ts'

type Warning = MeshEvents['warning'] & { readonly atMs: number }

const NO_EVENTS: LinkEvents = { onUp: () => {}, onDown: () => {}, onFrame: () => {}, onDrain: () => {} }

/** Starts members, and collects the warnings of member 0. */
function collectWarnings(size: number): { t: Cluster; warnings: Warning[] } {
  const warnings: Warning[] = []
  const t = cluster(size, {
    seed: 4_101,
    start: (member, index) => {
      if (index === 0) member.on('warning', warning => warnings.push({ ...warning, atMs: t.now }))
    }
  })
  return { t, warnings }
}

/** A process with another secret. */
function outsiderAt(t: Cluster, address: string) {
  return t.network.transport(new Process('outsider', 0), 'outsider', address, ['another secret'])
}

describe('a member that looks for others', () => {
  it('warns within 5 s that it is alone, again after ten minutes, and soon for a new reason', async () => {
    const { t, warnings } = collectWarnings(2)
    t.crash(1)
    const outsider = outsiderAt(t, 'member-1:7700')
    await outsider.start(NO_EVENTS)
    await t.run('5s')
    expect(warnings).toMatchObject([
      { code: 'CACHEMESH_ALONE', message: expect.stringContaining("mesh 'sim' is alone") }
    ])
    expect(warnings[0]?.message).toContain(
      'member-1:7700: it has another secret, or none, or its mesh has another name'
    )
    await t.run((warnings[0] as Warning).atMs + 599_000 - t.now)
    expect(warnings).toHaveLength(1)
    // The warning comes with the first discovery round after the ten minutes.
    await t.run('10s')
    expect(warnings).toHaveLength(2)
    t.network.stopListening(outsider)
    await t.run('10s')
    expect(warnings.slice(2)).toMatchObject([
      { message: expect.stringContaining('member-1:7700: nobody listens there') }
    ])
    expect(mesh(t, 0).stats().discoveryRoundsAloneTotal).toBeGreaterThan(100)
  })

  it('warns only after a minute if others were here, because they may be restarted', async () => {
    const { t, warnings } = collectWarnings(2)
    await t.run('5s')
    t.crash(1)
    await t.run('50s')
    expect(warnings).toEqual([])
    await t.run('30s')
    expect(warnings).toMatchObject([{ code: 'CACHEMESH_ALONE' }])
  })

  it('names each reason once, with one of its addresses', async () => {
    const { t, warnings } = collectWarnings(5)
    for (let index = 1; index < 5; index++) t.crash(index)
    await t.run('5s')
    expect(warnings.map(({ message }) => message)).toEqual([
      expect.stringContaining('member-1:7700 and 3 more: nobody listens there. Check')
    ])
  })

  it('gives no warning if discovery names only itself, or if it finds others', async () => {
    for (const size of [1, 3]) {
      const { t, warnings } = collectWarnings(size)
      await t.run('1m')
      expect(warnings).toEqual([])
      expect(mesh(t, 0).stats().discoveryRoundsAloneTotal).toBe(0)
    }
  })
})

it('a member refuses an unauthenticated peer, warns once with the reason, and counts each attempt', async () => {
  const { t, warnings } = collectWarnings(1)
  await t.run('1s')
  const outsider = outsiderAt(t, 'outsider:1')
  await outsider.start(NO_EVENTS)
  for (let i = 0; i < 5; i++)
    await expect(t.until(outsider.connect('member-0:7700'))).rejects.toThrow(/another secret, or none/)
  expect(warnings).toMatchObject([
    {
      code: 'CACHEMESH_AUTH_FAILED',
      message: expect.stringMatching(/refused a process at outsider .*another secret.*mesh "sim".*same name and secret/)
    }
  ])
  expect(mesh(t, 0).stats().authFailuresTotal).toBe(5)
})

describe('a member whose event loop runs late again and again', () => {
  /**
   * Makes member 0 late by up to this time, twice a second, for two minutes. Simulated turns end on multiples of their
   * length, so with exactly the 200 ms of a tick, every tick could fall between two turns and be on time.
   */
  async function warningsWhileLate(size: number, ms: number, isStarved = false): Promise<readonly Warning[]> {
    const { t, warnings } = collectWarnings(size)
    await t.run('5s')
    for (let i = 0; i < 240; i++) {
      t.slow(0, ms, { isStarved })
      await t.run(ms + 1)
      t.slow(0, 0)
      await t.run(499 - ms)
    }
    return warnings
  }

  it('warns once, and recommends a thread if its own code blocks it', async () => {
    expect(await warningsWhileLate(2, 190)).toMatchObject([
      { code: 'CACHEMESH_LAGGING', message: expect.stringMatching(/was blocked.*thread: true/) }
    ])
  })

  it('warns of too little CPU time if other programs have the CPU', async () => {
    const warnings = await warningsWhileLate(2, 190, true)
    expect(warnings).toMatchObject([
      { code: 'CACHEMESH_LAGGING', message: expect.stringContaining('gets too little CPU time') }
    ])
    expect(warnings[0]?.message).not.toContain('thread')
  })

  it('warns as soon as two long waits delay the search for lost machines', async () => {
    const { t, warnings } = collectWarnings(2)
    const warnedAfterStall = async (): Promise<readonly string[]> => {
      await t.run('5s')
      t.pause(0)
      await t.run('2400ms')
      t.resume(0)
      await t.run('1s')
      return warnings.map(({ message }) => message)
    }
    expect(await warnedAfterStall()).toEqual([])
    expect(await warnedAfterStall()).toEqual([expect.stringContaining('gets too little CPU time')])
  })

  it('does not warn if the delays are short, or if nobody else is there', async () => {
    expect(await warningsWhileLate(2, 40)).toEqual([])
    expect(await warningsWhileLate(1, 200)).toEqual([])
  })
})

describe('a process with another secret', () => {
  const secret = 'another secret'
  const address = 'member-2:7700'

  it('is not ready while the members that were there before refuse it, and they stay ready', async () => {
    const t = await formed(3, { seed: 4_102 })
    t.crash(2)
    const late = newcomer(t, seeds(['member-0:7700', 'member-1:7700']), { address, secret })
    await t.until(late.start())
    expect(late.health().ready).toMatchObject({
      ok: false,
      reasons: [expect.stringContaining('refused by 2 members: another secret')]
    })
    // They look for member 2, and find the unauthenticated peer.
    await t.run('1m')
    expect(late.health().ready.ok).toBe(false)
    expect([0, 1].map(index => mesh(t, index).health().ready.ok)).toEqual([true, true])
    t.crash(0)
    t.crash(1)
    await t.run('30s')
    expect(late.health().ready.ok).toBe(true)
  })

  it('stays unready if its discovery fails for a while', async () => {
    const t = await formed(3, { seed: 4_110 })
    t.crash(2)
    let isDown = false
    const find = async () => (isDown ? Promise.reject(new Error('DNS is down')) : ['member-0:7700', 'member-1:7700'])
    const late = newcomer(t, { name: 'dns', find }, { address, secret })
    await t.until(late.start())
    await t.run('20s')
    isDown = true
    await t.run('20s')
    expect(late.health().ready.ok).toBe(false)
    isDown = false
    await t.run('20s')
    expect(late.health().ready.ok).toBe(false)
  })

  it('is not ready either if it was there a moment before the others', async () => {
    const t = await formed(3, { seed: 4_108 })
    for (const index of [0, 1, 2]) t.crash(index)
    const late = newcomer(t, seeds(['member-0:7700', 'member-1:7700']), { address, secret })
    await t.until(late.start())
    expect(late.health().ready.ok).toBe(true)
    t.restart(0)
    t.restart(1)
    await t.run('10s')
    expect([mesh(t, 0), mesh(t, 1), late].map(member => member.health().ready.ok)).toEqual([true, true, false])
  })

  it('does not make a mesh of one process unready', async () => {
    const t = await formed(3, { seed: 4_103 })
    t.crash(1)
    t.crash(2)
    await t.run('30s')
    const late = newcomer(t, seeds(['member-0:7700']), { address, secret })
    await t.until(late.start())
    await t.run('1m')
    expect([mesh(t, 0), late].map(member => member.health().ready.ok)).toEqual([true, false])
  })

  it('is ready if only addresses of its own machine refuse it, because any user may listen there', async () => {
    const t = await formed(1, { seed: 4_109 })
    const refusing = ['127.0.0.1:7701', 'late:7701']
    for (const at of refusing) await outsiderAt(t, at).start(NO_EVENTS)
    const late = newcomer(t, seeds(refusing))
    await t.until(late.start())
    await t.run('5s')
    expect(late.stats().discoveryRoundsAloneTotal).toBeGreaterThan(0)
    expect(late.stats().refusedBy).toBe(0)
    expect(late.health().ready.ok).toBe(true)
  })

  it('is ready if the others are only in the same range of ports, because they may be another mesh', async () => {
    const t = await formed(2, { seed: 4_104 })
    const late = newcomer(t, seeds(['member-0:7700-7707']), { secret })
    await t.until(late.start())
    expect(late.health().ready.ok).toBe(true)
  })
})

describe('the warnings of a newcomer', () => {
  function collectingLog() {
    const warned: string[] = []
    return { warned, log: { ...noLog, warn: (_: object, message: string) => void warned.push(message) } }
  }

  it('do not come if its clock is wrong, because it takes over the clock of the mesh', async () => {
    const { warned, log } = collectingLog()
    const t = await formed(3, { seed: 4_105, options: { log }, start: member => member.cache('carts', { ttl: '1h' }) })
    t.crash(2)
    for (const index of [0, 1]) await t.until(mesh(t, index).cache('carts').set(`${index}`, 1))
    // The others dial it, so both say hello before they have heard the other clock.
    const late = newcomer(t, seeds([]), { address: 'member-2:7700', wallSkewMs: 300_000, log })
    await t.until(late.start())
    await t.run('10s')
    expect(late.members).toHaveLength(3)
    expect([0, 1].map(index => mesh(t, index).stats().linksRefusedTotal)).toEqual([0, 0])
    expect(warned).toEqual([])
  })

  it('say what to do if it had a cache of its own, with a clock that runs ahead', async () => {
    const { warned, log } = collectingLog()
    const t = await formed(2, { seed: 4_106, options: { log }, start: member => member.cache('carts', { ttl: '1h' }) })
    for (const index of [0, 1]) {
      const key = keyOf(t, index, { cache: 'carts' })
      await t.until(mesh(t, index).cache('carts').set(key, 1))
    }
    let found: readonly string[] = []
    const late = newcomer(t, { name: 'slow', find: () => found }, { wallSkewMs: 300_000, log })
    await t.until(late.start())
    await t.until(late.cache('carts', { ttl: '1h' }).set('own', 1))
    found = ['member-0:7700', 'member-1:7700']
    await t.run('1m')
    expect([0, 1].map(index => mesh(t, index).members.length)).toEqual([2, 2])
    expect(warned).toEqual([expect.stringContaining('its clock is 5 min ahead of theirs. Restart this process')])
  })

  it('are rare if discovery fails, and say whether that matters', async () => {
    const { warned, log } = collectingLog()
    const t = await formed(2, { seed: 4_107 })
    let rounds = 0
    const find = (): string[] => {
      if (rounds++ === 0) return ['member-0:7700']
      throw new Error('discovery took too long')
    }
    const late = newcomer(t, { name: 'busy', find }, { log })
    await t.until(late.start())
    // `t.run` would skip this time, because it does not see the newcomer.
    await t.world.run(600_000)
    expect(late.stats().discoveryFailuresTotal).toBeGreaterThan(10)
    expect(warned).toEqual([expect.stringMatching(/took too long.*in touch with 2 others.*check that source/)])
  })
})
