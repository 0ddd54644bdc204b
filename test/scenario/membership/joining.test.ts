/**
 * A process that starts must find the other members first (placement.md S2). Until then it is primary of no key. Otherwise
 * it would miss values that others have, and write over them.
 */
import { describe, expect, it, vi } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { DiscoverySource } from '../../../lib/base/ports/discovery.ts'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import { ConnectTimeout, DIAL_STEP_MS_MAX } from '../../../lib/base/ports/transport.ts'
import { seeds } from '../../../lib/cluster/discovery/sources.ts'
import { PARTITIONS } from '../../../lib/cluster/placement/hash.ts'
import { Process } from '../../../lib/sim/world.ts'
import { type Cluster, cluster, type SimulatedMesh } from '../../../lib/testing.ts'
import { formed, mesh, newcomer, times, watch } from '../../support/scenario.ts'

const CARTS = times(40, i => `cart-${i}`)
const declare = (member: Mesh): unknown => member.cache('carts', { ttl: '1d', backups: 1 })
const carts = (t: Cluster, index: number) => mesh(t, index).cache<string[]>('carts')

function fail(): never {
  throw new Error('query ESERVFAIL')
}

/** Records how many members each process sees when it becomes ready. */
function countMembersAtReady(): { memberCounts: number[]; start: (member: SimulatedMesh) => void } {
  const memberCounts: number[] = []
  return {
    memberCounts,
    start: member => {
      declare(member)
      member.on('ready', () => memberCounts.push(member.members.length))
    }
  }
}

/** Members 0 to 2 have carts, and member 3 has crashed. All know only the address of member 0. */
async function withCarts(seed: number, start: (member: SimulatedMesh) => void): Promise<Cluster> {
  const t = await formed(4, { seed, start, seeds: [0] })
  t.crash(3)
  await t.run('5s')
  await t.until(carts(t, 0).setMany(CARTS.map(key => [key, ['lamp']] as const)))
  return t
}

describe('a joining member', () => {
  it('sees all members when it is ready, even if messages stop right after the dial', async () => {
    const { memberCounts, start } = countMembersAtReady()
    const t = await withCarts(9400, start)
    t.restart(3)
    const ready = watch(t, new Promise<void>(resolve => mesh(t, 3).on('ready', () => resolve())))
    while (t.world.lastEvents.at(-1)?.includes('member-3 up') !== true) await t.world.step()
    t.cut([0, 1, 2], [3])
    await t.run('1s')
    t.heal()
    await t.until(ready.promise)
    expect(memberCounts.at(-1)).toBe(4)
    await t.until(Promise.all(CARTS.map(key => carts(t, 3).update(key, (now = []) => [...now, 'chair']))))
    await t.run('3s')
    expect(await t.until(carts(t, 0).getMany(CARTS))).toEqual(CARTS.map(() => ['lamp', 'chair']))
  })

  it('waits while no other member answers', async () => {
    const { memberCounts, start } = countMembersAtReady()
    const t = await withCarts(9401, start)
    t.cut([0, 1, 2], [3])
    t.restart(3)
    const ready = watch(t, mesh(t, 3).ready({ warm: 0.9 }))
    // A dial that begins just before the heal hangs for 3 s, and the member waits for 8 s in all.
    await t.run('3s')
    expect(mesh(t, 3).state).toBe('joining')
    expect(mesh(t, 3).stats().primaryPartitions).toBe(0)
    expect(ready.state).toBe('pending')
    t.heal()
    await t.until(ready.promise)
    expect(memberCounts.at(-1)).toBe(4)
  })

  it('is ready without the others after 10 s, but warm only after it has found them', async () => {
    const t = await withCarts(9402, declare)
    t.cut([0, 1, 2], [3])
    t.restart(3)
    await t.run('10s')
    expect(mesh(t, 3).state).toBe('ready')
    const warm = watch(t, mesh(t, 3).ready({ warm: 0.9 }))
    await t.run('1s')
    expect(warm.state).toBe('pending')
    t.heal()
    await t.until(warm.promise)
    expect(mesh(t, 3).members).toHaveLength(4)
  })

  it.each([
    ['find', 3_000, 0],
    ['announce', 0, 3_000]
  ])('finds the others even if its discovery takes 3 s to %s addresses', async (_, findMs, announceMs) => {
    const t = await formed(2, { seed: 9403, start: declare })
    let isAnnounced = false
    let rounds = 0
    const slow: DiscoverySource = {
      name: 'slow',
      find: async () => {
        if (rounds++ === 0) await t.sleep(findMs)
        return isAnnounced ? ['member-0:7700'] : []
      },
      announce: async () => {
        await t.sleep(announceMs)
        isAnnounced = true
        return async () => {}
      }
    }
    const late = newcomer(t, slow)
    await t.until(late.start())
    expect(late.members).toHaveLength(3)
  })

  it('finds the others by one source, and does not wait for another one that hangs', async () => {
    const t = await formed(2, { seed: 9413, start: declare })
    const hanging: DiscoverySource = { name: 'hanging', find: () => new Promise(() => {}) }
    const late = newcomer(t, hanging, { options: { discovery: [hanging, seeds(['member-0:7700'])] } })
    await t.until(late.start())
    expect(late.members).toHaveLength(3)
    expect(late.stats().discoveryFailuresTotal).toBe(0)
  })

  it('finds the others although its discovery fails at first', async () => {
    const t = await formed(2, { seed: 9404, start: declare })
    let rounds = 0
    const late = newcomer(t, { name: 'failing', find: () => (++rounds < 4 ? fail() : ['member-0:7700']) })
    await t.until(late.start())
    expect(late.members).toHaveLength(3)
  })

  it('finds the others although its discovery also names things that are no addresses', async () => {
    const t = await formed(2, { seed: 9406, start: declare })
    const find = () => [undefined, 7, Symbol(), ['nobody:7700'], 'member-0:7700'] as string[]
    const late = newcomer(t, { name: 'careless', find })
    await t.until(late.start())
    await t.run('2s')
    expect(late.members).toHaveLength(3)
    expect(late.stats().discoveryFailuresTotal).toBeGreaterThan(0)
  })

  it('warns once if its discovery names many hosts without their port', async () => {
    const t = await formed(1, { seed: 9412 })
    const warned: string[] = []
    const log = { ...noLog, warn: (_: object, message: string) => void warned.push(message) }
    await t.until(newcomer(t, { name: 'pods', find: () => times(50, i => `10.0.0.${i}`) }, { log }).start())
    await t.run('1m')
    expect(warned).toEqual([expect.stringMatching(/got '10\.0\.0\.0'.*brackets\. This/)])
  })

  it('finds the others although its discovery first names the ports of three silent machines', async () => {
    const t = await formed(2, { seed: 9411, start: declare })
    const connect = t.network.connect.bind(t.network)
    const silence = () => t.sleep(DIAL_STEP_MS_MAX).then(() => Promise.reject(new ConnectTimeout()))
    vi.spyOn(t.network, 'connect').mockImplementation((from, to) => (/^off/.test(to) ? silence() : connect(from, to)))
    const late = newcomer(t, seeds(['off-1', 'off-2', 'off-3', 'member-0'].map(host => `${host}:7700-7731`)))
    await t.until(late.start())
    expect(late.members).toHaveLength(3)
  })

  it('finds the others although its discovery first names 200 silent machines', async () => {
    const t = await formed(2, { seed: 9414, start: declare })
    const connect = t.network.connect.bind(t.network)
    const silence = () => t.sleep(DIAL_STEP_MS_MAX).then(() => Promise.reject(new ConnectTimeout()))
    vi.spyOn(t.network, 'connect').mockImplementation((from, to) => (/^off/.test(to) ? silence() : connect(from, to)))
    const late = newcomer(t, seeds([...times(200, i => `off-${i}:7700`), 'member-0:7700']))
    await t.until(late.start())
    expect(late.members).toHaveLength(3)
  })

  it('finds the others at an address that has led to itself before', async () => {
    const t = await formed(2, { seed: 9407, start: declare })
    const late = newcomer(t, { name: 'balancer', find: () => ['balancer:7700'] })
    const connect = t.network.connect.bind(t.network)
    let behind = 'late:7700'
    vi.spyOn(t.network, 'connect').mockImplementation((from, to) => connect(from, to === 'balancer:7700' ? behind : to))
    await t.until(late.start())
    expect(late.members).toHaveLength(1)
    behind = 'member-0:7700'
    await t.run('3s')
    expect(late.members).toHaveLength(3)
  })

  it('finds the others behind a name for all members, although a dial of that name leads to itself', async () => {
    const t = await formed(2, { seed: 9415, start: declare })
    const late = newcomer(t, seeds('shop:7700'))
    const connect = t.network.connect.bind(t.network)
    vi.spyOn(t.network, 'connect').mockImplementation((from, to) => connect(from, to.replace('shop', 'late')))
    late.modules.transport.addressesBehind = address => (address === 'shop:7700' ? ['late:7700', 'member-0:7700'] : [])
    await t.until(late.start())
    expect(late.members).toHaveLength(3)
  })

  it('announces itself again until that succeeds', async () => {
    const t = await formed(1, { seed: 9408 })
    let calls = 0
    const announce = async () => (++calls < 4 ? fail() : async () => {})
    await t.until(newcomer(t, { name: 'registry', find: () => [], announce }).start())
    await t.run('10s')
    expect(calls).toBe(4)
  })

  it('withdraws an announcement that succeeds after it has left', async () => {
    const t = await formed(1, { seed: 9409 })
    const withdraw = vi.fn(async () => {})
    const announce = () => t.sleep(20_000).then(() => withdraw)
    const late = newcomer(t, { name: 'slow', find: () => [], announce })
    await t.until(late.start())
    await t.until(late.leave())
    await t.run('20s')
    expect(withdraw).toHaveBeenCalledOnce()
  })

  it('says so if its discovery always answers too late', async () => {
    const t = await formed(1, { seed: 9410 })
    const warned: string[] = []
    const log = { ...noLog, warn: (_: object, message: string) => void warned.push(message) }
    const late = newcomer(t, { name: 'slow', find: () => t.sleep('3s').then(() => ['member-0:7700']) }, { log })
    await t.until(late.start())
    expect(warned).toEqual([expect.stringMatching(/'slow' failed.*no answer within 2 s.*This member may be alone/)])
  })

  it.each([
    ['has no prototype', Object.create(null), 'it threw a value without a message'],
    ['is no error', { message: 'forbidden' }, 'forbidden'],
    ['has only a code', Object.assign(new AggregateError([]), { code: 'ECONNREFUSED' }), 'ECONNREFUSED']
  ])('tells the reason if its discovery throws a value that %s', async (_, thrown, reason) => {
    const t = await formed(1, { seed: 9413 })
    const warned: string[] = []
    const log = { ...noLog, warn: (_: object, message: string) => void warned.push(message) }
    await t.until(newcomer(t, { name: 'odd', find: () => Promise.reject(thrown) }, { log }).start())
    expect(warned).toEqual([expect.stringContaining(`asked again: ${reason}. This member`)])
  })

  it('starts alone within 6 s if its discovery fails for good, and says so', async () => {
    const t = await formed(2, { seed: 9405, start: declare })
    const warned: string[] = []
    const log = { ...noLog, warn: (_: object, message: string) => void warned.push(message) }
    const late = newcomer(t, { name: 'failing', find: fail }, { log })
    await t.until(late.start(), 6_000)
    expect(late.members).toHaveLength(1)
    expect(warned).toEqual([expect.stringMatching(/'failing' failed.*query ESERVFAIL.*This member may be alone/)])
  })
})

describe('a newcomer that one member cannot reach yet', () => {
  it('causes no failed read at that member, even for missing keys', async () => {
    const t = await withCarts(9410, declare)
    t.cut([0], [3])
    t.restart(3)
    const readLater = (i: number) => t.sleep(i * 10).then(() => carts(t, 0).get(`missing-${i}`))
    const reads = times(300, i => watch(t, readLater(i)))
    await t.run('4s')
    t.heal()
    await t.until(Promise.allSettled(reads.map(({ promise }) => promise)))
    expect(reads.filter(({ state }) => state === 'rejected').map(({ error }) => error)).toEqual([])
    await t.until(mesh(t, 3).ready())
    // It is linked to all now, but receives its copies before it takes its partitions.
    await t.run('1s')
    expect(mesh(t, 3).stats().primaryPartitions).toBeGreaterThan(0)
  })

  it('is primary of some partitions after 10 s in any case', async () => {
    const t = await withCarts(9411, declare)
    t.cut([0], [3])
    t.restart(3)
    await t.run('11s')
    expect(mesh(t, 3).stats().primaryPartitions).toBeGreaterThan(0)
  })
})

describe('members that start at the same time', () => {
  it('are ready within 1 s, and each partition has one primary', { tags: ['long'] }, async () => {
    for (const seed of times(10, i => 9420 + i)) {
      const { memberCounts, start } = countMembersAtReady()
      const t = cluster(5, { seed, start })
      await t.run('1s')
      expect(memberCounts).toHaveLength(5)
      expect(memberCounts.at(-1)).toBe(5)
      const partitions = t.meshes.map(member => member.stats().primaryPartitions)
      expect(partitions.reduce((sum, count) => sum + count)).toBe(PARTITIONS)
    }
  })

  it('do not wait forever for one that does not answer', async () => {
    const t = cluster(3, { seed: 9440, start: declare })
    t.cut([0, 1], [2])
    await t.run('11s')
    await t.until(carts(t, 0).set('cart', ['lamp']))
    expect(await t.until(carts(t, 1).get('cart'))).toEqual(['lamp'])
  })
})

describe('the first member', () => {
  it('is ready at once if nobody listens at the given addresses', async () => {
    const t = await formed(3, { seed: 9450, start: declare })
    for (const index of [0, 1, 2]) t.crash(index)
    t.restart(0)
    await t.until(mesh(t, 0).ready({ warm: 1 }), 200)
    expect(mesh(t, 0).stats().primaryPartitions).toBe(PARTITIONS)
  })

  it('does not wait for a process with another secret', async () => {
    const t = await formed(2, { seed: 9451, start: declare })
    for (const index of [0, 1]) t.crash(index)
    const outsider = t.network.transport(new Process('outsider', 0), 'outsider', 'member-1:7700', ['another secret'])
    await outsider.start({ onUp: () => {}, onDown: () => {}, onFrame: () => {}, onDrain: () => {} })
    t.restart(0)
    await t.until(mesh(t, 0).ready({ warm: 1 }), 200)
  })
})
