/** The log tells operators which members join and depart. Without faults, it has nothing else above the debug level. */
import { describe, expect, it, vi } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Logger } from '../../../lib/base/ports/runtime.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, formed, mesh, times } from '../../support/scenario.ts'

interface Line {
  readonly o: object
  readonly message: string
}

/** All members write to one log. */
function collectingLog(): { log: Logger; infos: Line[]; debugs: Line[]; problems: Line[] } {
  const infos: Line[] = []
  const debugs: Line[] = []
  const problems: Line[] = []
  const into = (lines: Line[]) => (o: object, message: string) => void lines.push({ o, message })
  const log = { debug: into(debugs), info: into(infos), warn: into(problems), error: into(problems) }
  return { log, infos, debugs, problems }
}

describe('the log of a mesh', () => {
  it('has one line when a member sees another one join or depart', async () => {
    const { log, infos, problems } = collectingLog()
    const t = await formed(2, { seed: 9460, options: { log } })
    expect(infos.map(({ message }) => message).sort()).toEqual([
      'member member-0[1] joined: 2 members',
      'member member-1[2] joined: 2 members'
    ])
    infos.length = 0
    t.crash(1)
    await t.run('1s')
    const departure = { member: 'member-1', host: 'member-1', pid: 2, members: 1 }
    expect(infos).toEqual([
      { o: departure, message: 'member member-1[2] does not answer and counts as dead: 1 member' }
    ])
    t.restart(1)
    await t.run('3s')
    infos.length = 0
    await t.until(mesh(t, 1).leave())
    expect(infos.map(({ message }) => message)).toEqual(['member member-1[3] left: 1 member'])
    expect(problems).toEqual([])
  })

  it('names a member by its own host name, and not by the node that it shares with others', async () => {
    const { log, infos } = collectingLog()
    const t = await formed(2, { seed: 9461, options: { log, host: 'node-a' } })
    expect(infos.map(({ message }) => message)).toContain('member member-1[2] joined: 2 members')
    expect(mesh(t, 0).members.map(({ name }) => name)).toContain('member-1[2]')
  })

  it('has one line for each message, whatever a key contains', async () => {
    const { log, problems } = collectingLog()
    const t = await formed(1, { seed: 9462, options: { log } })
    const load = async (key: string): Promise<never> => {
      throw new Error(`no row for ${key}`)
    }
    const rows = mesh(t, 0).cache('rows', { ttl: '1m', load })
    const error = await errorOf(t, rows.get('a\n{"level":"error"}\u001b[31m'))
    const escaped = String.raw`a\n{"level":"error"}\u001b[31m`
    expect(error.message).toBe(`The loader of cache 'rows' failed for key '${escaped}': no row for ${escaped}`)
    expect(problems.map(({ message }) => message)).toEqual([error.message])
  })

  it('reports a failed dial at the debug level, with a short reason', async () => {
    const { log, debugs } = collectingLog()
    const t = await formed(3, { seed: 9461, options: { log } })
    t.crash(2)
    await t.run('5s')
    const failed = debugs.filter(({ message }) => message === 'dial failed')
    expect(failed[0]?.o).toEqual({ peer: 'member-2', address: 'member-2:7700', reason: 'nobody listens there' })
  })
})

describe('the warnings of a split', () => {
  const KEYS = times(400, i => `key-${i}`)
  const CRASH = 'Check them, the network and its MTU. If they have crashed, values that only they had are lost.'
  const SPLIT =
    'If the network is broken, both sides take writes, and later only the last write of each key stays. With the option witness, only one side serves.'

  /** Starts members that all declare the cache 'carts', and collects the warnings of each. */
  async function warningMesh(size: number, seed: number, minMembers = 1) {
    const warnings: string[][] = times(size, () => [])
    const start = (member: Mesh, index: number): void => {
      member.cache('carts', { ttl: '1h' })
      member.on('warning', ({ code, message }) => void warnings[index]?.push(`${code}: ${message}`))
    }
    const t = await formed(size, { seed, start, options: { minMembers } })
    /** The warnings since the last call. */
    const warned = (): string[][] => warnings.map(lines => lines.splice(0))
    return { t, warned }
  }

  const write = (t: Cluster, index: number, keys: readonly string[]): Promise<unknown> =>
    t.until(
      mesh(t, index)
        .cache('carts')
        .setMany(keys.map(key => [key, index] as const))
    )

  it('say at its beginning what it means, and at its end how many writes are lost', { tags: ['long'] }, async () => {
    const { t, warned } = await warningMesh(5, 9463)
    await write(t, 0, KEYS)
    t.cut([0, 1], [2, 3, 4])
    await t.run('12s')
    const names = 'member-2[3], member-3[4], member-4[5]'
    const lost = `CACHEMESH_MEMBERS_LOST: this process cannot reach 3 of 5 members any more: ${names}. ${CRASH} ${SPLIT}`
    expect(warned()).toEqual([[lost], [lost], [], [], []])
    await write(t, 0, KEYS.slice(0, 300))
    await write(t, 2, KEYS.slice(100))
    t.heal()
    await t.run('12s')
    const after = warned().flat()
    const counts = after.map(line => Number(/Both sides had written (\d+) of its keys/.exec(line)?.[1]))
    // A key counts twice if it has two primaries while both sides meet.
    const sum = counts.reduce((all, count) => all + count)
    expect(sum).toBeGreaterThanOrEqual(200)
    expect(sum).toBeLessThanOrEqual(210)
    expect(after).toEqual(
      counts.map(
        (count, index) =>
          `CACHEMESH_MEMBERS_BACK: this process reaches ${index < 2 ? 3 : 2} members again. Both sides had written ${count} of its keys, in carts. Only the last write of each is left. The option merge of a cache keeps something of both.`
      )
    )
  })

  it('come in a mesh of two only if the other process is silent', async () => {
    const { t, warned } = await warningMesh(2, 9464)
    t.crash(1)
    await t.run('30s')
    expect(warned()).toEqual([[], []])
    t.restart(1)
    await t.run('10s')
    t.cut([0], [1])
    await t.run('20s')
    expect(warned()).toEqual(
      ['member-1[3]', 'member-0[1]'].map(name => [
        `CACHEMESH_MEMBERS_LOST: this process cannot reach 1 of 2 members any more: ${name}. ${CRASH} ${SPLIT}`
      ])
    )
    t.heal()
    await t.run('20s')
    const back =
      'CACHEMESH_MEMBERS_BACK: this process reaches 1 member again. None of its keys was written on both sides, so no write to them is lost.'
    expect(warned()).toEqual([[back], [back]])
  })

  it('leave no timer in a member that has left during a split', async () => {
    const { t } = await warningMesh(4, 9469)
    t.cut([0, 1], [2, 3])
    await t.run('4s')
    await t.until(mesh(t, 0).leave({ timeout: 0 }))
    await t.run('20s')
    const after = vi.spyOn((mesh(t, 0) as LocalMember).modules.clock, 'after')
    await t.run('20s')
    expect(after).not.toHaveBeenCalled()
  })

  it('say that a process has no quorum, and whom it misses', async () => {
    const { t, warned } = await warningMesh(3, 9465, 2)
    t.cut([0], [1, 2])
    await t.run('10s')
    const names = 'member-1[2], member-2[3]'
    expect(warned()).toEqual([
      [
        `CACHEMESH_NO_QUORUM: this process has no quorum, because it needs 2 members (minMembers) and is in contact with 1, clients not counted. It misses ${names}. Its reads bypass the cache, and its writes fail. Check that the other processes run, and can be reached from here.`,
        `CACHEMESH_MEMBERS_LOST: this process cannot reach 2 of 3 members any more: ${names}. ${CRASH} This side has no quorum.`
      ],
      [],
      []
    ])
  })

  it('speak of no split if the processes have exited', async () => {
    const { t, warned } = await warningMesh(4, 9468)
    for (const index of [2, 3]) t.crash(index)
    await t.run('1m')
    const line =
      'CACHEMESH_MEMBERS_LOST: 2 of 4 members have exited without a handover: member-2[3], member-3[4]. Values that only they had are lost. Find out why they exited. A process that calls leave() first hands its values over.'
    expect(warned()).toEqual([[line], [line], [], []])
  })

  it('count the members that have joined since the first loss', async () => {
    const { t, warned } = await warningMesh(4, 9470)
    for (const index of [2, 3]) await t.until(mesh(t, index).leave())
    t.crash(1)
    for (const index of [2, 3]) t.restart(index)
    await t.run('3s')
    for (const index of [2, 3]) t.crash(index)
    await t.run('1m')
    expect(warned()[0]).toEqual([expect.stringContaining('cannot reach 3 of 4 members')])
  })

  it('do not come if one of five crashes, if all are killed one after the other, or if they leave', async () => {
    const { t, warned } = await warningMesh(5, 9466)
    t.crash(4)
    await t.run('30s')
    for (const index of [4, 3, 2, 1, 0]) {
      t.restart(index)
      await t.run('3s')
    }
    for (const index of [4, 3, 2, 1]) await t.until(mesh(t, index).leave())
    await t.run('30s')
    expect(warned().flat()).toEqual([])
  })

  it('come once for a large mesh, with the right numbers', { tags: ['long'] }, async () => {
    const { t, warned } = await warningMesh(24, 9467)
    const small = times(10, i => i)
    const large = times(14, i => i + 10)
    t.cut(small, large)
    await t.run('1m')
    const starts = warned().map(lines => lines.map(line => line.slice(0, 78)))
    expect(starts).toEqual([
      ...small.map(() => ['CACHEMESH_MEMBERS_LOST: this process cannot reach 14 of 24 members any more: m']),
      ...large.map(() => [])
    ])
  })
})
