/** A new process serves first if the others are busy, and takes its keys later and slowly (replication.md P11). */
import { describe, expect, it, vi } from 'vitest'
import { MembershipProtocol } from '../../../lib/cluster/membership/protocol.ts'
import { type Cluster, cluster, type MemberOptions } from '../../../lib/testing.ts'
import { spyOnMessages } from '../../support/messages.ts'
import { plant } from '../../support/plant.ts'
import { mesh, products, times, watch } from '../../support/scenario.ts'

const NEWCOMER = 0
const SECOND_NEWCOMER = 1
const FIRST_OLD = 2
const KEYS = times(200, i => `key ${i}`)
const LARGE = new Uint8Array(100_000)

interface Terms {
  readonly seed: number
  /** The options of each old member. */
  readonly old?: readonly MemberOptions[]
  /** For all members. */
  readonly options?: MemberOptions
  readonly newcomer?: MemberOptions
  readonly value?: unknown
}

/** Old members that have run for long enough to become busy. Two more have not started. */
async function meshBeforeJoin({ seed, old = [{}, {}, {}], options, newcomer, value = 'value' }: Terms) {
  const t = cluster(FIRST_OLD + old.length, {
    seed,
    newIds: true,
    options: index => ({ ...options, ...(index < FIRST_OLD ? newcomer : old[index - FIRST_OLD]) }),
    start: member => member.cache('products', { ttl: '1h' })
  })
  for (const index of [NEWCOMER, SECOND_NEWCOMER]) t.crash(index)
  await t.run('16s')
  await t.until(products(t, FIRST_OLD).setMany(KEYS.map(key => [key, value])))
  return { t, old: old.map((_, i) => FIRST_OLD + i) }
}

async function busyMesh(terms: Terms) {
  const { t, old } = await meshBeforeJoin(terms)
  for (const index of old) t.useCpu(index, 0.9)
  await t.run('6s')
  return { t, old }
}

/** Returns whether the newcomer was ready before it had any keys. */
async function join(t: Cluster, index = NEWCOMER): Promise<boolean> {
  t.restart(index)
  await t.until(mesh(t, index).ready({ warm: 0.9 }), '15s')
  return !hasKeys(t, index)
}

function hasKeys(t: Cluster, index: number): boolean {
  return mesh(t, index).stats().primaryPartitions > 0
}

async function msUntilKeys(t: Cluster, index = NEWCOMER): Promise<number> {
  const beganMs = t.now
  while (!hasKeys(t, index) && t.now < beganMs + 120_000) await t.run(5)
  return t.now - beganMs
}

async function countValues(t: Cluster, index: number): Promise<number> {
  const values = await t.until(Promise.all(KEYS.map(key => products(t, index).get(key, { from: 'primary' }))))
  return values.filter(value => value !== undefined).length
}

describe('a newcomer serves first', () => {
  it.each([
    { who: 'all members', weights: [1, 1, 1, 1], busy: [0, 1, 2, 3], servesFirst: true },
    { who: 'half of the members', weights: [1, 1, 1, 1], busy: [0, 1], servesFirst: true },
    { who: 'the only member', weights: [1], busy: [0], servesFirst: true },
    { who: 'the only member with keys', weights: [0, 0, 1], busy: [2], servesFirst: true },
    { who: 'the members without keys', weights: [0, 0, 1], busy: [0, 1], servesFirst: false },
    { who: 'one member of four', weights: [1, 1, 1, 1], busy: [0], servesFirst: false },
    { who: 'no member', weights: [1, 1, 1, 1], busy: [], servesFirst: false }
  ])('with $who at 90 %: $servesFirst', async ({ weights, busy, servesFirst }) => {
    const { t } = await meshBeforeJoin({ seed: 1480, old: weights.map(weight => ({ weight })) })
    for (const i of busy) t.useCpu(FIRST_OLD + i, 0.9)
    await t.run('6s')
    expect(await join(t)).toBe(servesFirst)
  })

  it('if the members are behind, although they get no CPU time', async () => {
    const { t, old } = await meshBeforeJoin({ seed: 1481 })
    for (const index of old) t.slow(index, '100ms', { isStarved: true })
    await t.run('6s')
    expect(await join(t)).toBe(true)
  })

  it('not if the load has ended before the join', async () => {
    const { t, old } = await busyMesh({ seed: 1482 })
    for (const index of old) t.useCpu(index, 0.5)
    await t.run('3s')
    expect(await join(t)).toBe(false)
  })

  it('not if the load has begun with the previous join, as in a deploy', async () => {
    const { t, old } = await meshBeforeJoin({ seed: 1483 })
    await join(t, SECOND_NEWCOMER)
    for (const index of old) t.useCpu(index, 1)
    await t.run('10s')
    expect(await join(t)).toBe(false)
  })

  it('not if it replaces a member that is leaving', { tags: ['long'] }, async () => {
    const { t } = await busyMesh({ seed: 1486, value: LARGE, options: { transferRate: '2mb' } })
    watch(t, mesh(t, FIRST_OLD).leave())
    expect(await join(t)).toBe(false)
  })

  it.each([
    { transferRate: '8mb', weights: [1, 1, 1], servesFirst: true },
    { transferRate: '4mb', weights: [1, 1, 1], servesFirst: false },
    { transferRate: '6mb', weights: [1, 1, 1, 1, 1, 100], servesFirst: false }
  ])('only if each member could send its store in 2.5 s: %o', async ({ transferRate, weights, servesFirst }) => {
    const old = weights.map(weight => ({ weight }))
    const { t } = await busyMesh({
      seed: 1610,
      old,
      value: LARGE,
      options: { transferRate, memory: '64mb' } as MemberOptions
    })
    expect(await join(t)).toBe(servesFirst)
  })

  it('and does not wait until the members agree on the view', async () => {
    const { t } = await busyMesh({ seed: 1484 })
    t.restart(NEWCOMER)
    plant(MembershipProtocol.prototype, 'isAgreed', () => false)
    await t.until(mesh(t, NEWCOMER).ready({ members: 2, warm: 0.9, timeout: '12s' }))
    await expect(t.until(mesh(t, NEWCOMER).ready({ members: 2, timeout: '1s' }))).rejects.toThrow('do not agree yet')
  })

  it('with `persist`', { tags: ['long'] }, async () => {
    const { t } = await busyMesh({ seed: 1485, options: { persist: '/data' } })
    expect(await join(t)).toBe(true)
    expect(await msUntilKeys(t)).toBeLessThan(25_000)
    expect(await countValues(t, NEWCOMER)).toBe(KEYS.length)
  })
})

describe('a newcomer that serves first', { tags: ['long'] }, () => {
  it.each([0, 1])('with weight %i has the most popular values when it is ready, and the rest later', async weight => {
    const { t } = await busyMesh({ seed: 1490, old: [{ weight: 0 }, { weight: 0 }, {}, {}], newcomer: { weight } })
    const keys = times(3_000, i => `popular ${i}`)
    await t.until(products(t, FIRST_OLD).setMany(keys.map(key => [key, 1])))
    for (const reader of [FIRST_OLD, FIRST_OLD + 1]) await t.until(products(t, reader).getMany(keys))
    const refills = (): number => mesh(t, NEWCOMER).stats().nearRefillsTotal
    t.restart(NEWCOMER)
    await t.until(mesh(t, NEWCOMER).ready({ warm: 1 }))
    expect(refills()).toBeGreaterThan(2_040)
    await t.run('15s')
    expect(refills()).toBeLessThanOrEqual(2_048)
    await t.run('30s')
    expect(refills()).toBeGreaterThan(2_048)
  })

  it('takes its keys after 20 s', async () => {
    const { t } = await busyMesh({ seed: 1491 })
    await join(t)
    expect(await msUntilKeys(t)).toSatisfy(ms => ms > 19_000 && ms < 22_000)
    expect(await countValues(t, NEWCOMER)).toBe(KEYS.length)
  })

  it('waits again if another one finds the mesh busy', async () => {
    const { t } = await busyMesh({ seed: 1492 })
    await join(t)
    await t.run('10s')
    expect(await join(t, SECOND_NEWCOMER)).toBe(true)
    expect(await msUntilKeys(t)).toBeGreaterThan(19_000)
    expect(await msUntilKeys(t, SECOND_NEWCOMER)).toBeLessThan(2_000)
  })

  it('gets no copies in those 20 s', async () => {
    const { t } = await busyMesh({ seed: 1611 })
    await join(t)
    await t.until(products(t, FIRST_OLD).setMany(KEYS.map(key => [key, 'changed'])))
    await t.run('18s')
    expect(mesh(t, NEWCOMER).stats().records).toBe(0)
  })

  it('receives its copies slowly', async () => {
    const bytesAfterJoin = async (t: Cluster): Promise<number> => {
      const sent = (): number => mesh(t, FIRST_OLD).stats().transferBytesTotal
      const before = sent()
      t.restart(NEWCOMER)
      for (const endMs = t.now + 30_000; sent() === before && t.now < endMs;) await t.run(5)
      expect(sent()).toBeGreaterThan(before)
      await t.run('400ms')
      return sent() - before
    }
    const calm = await bytesAfterJoin((await meshBeforeJoin({ seed: 1493, value: LARGE })).t)
    const busy = await bytesAfterJoin((await busyMesh({ seed: 1493, value: LARGE })).t)
    expect(busy).toBeLessThan(calm / 2)
  })

  it('keeps its near copies at the takeover', async () => {
    const { t } = await busyMesh({ seed: 1494 })
    await join(t)
    const cache = products(t, NEWCOMER)
    while (!hasKeys(t, NEWCOMER)) await t.until(Promise.all([cache.getMany(KEYS), t.sleep(50)]))
    await t.run('100ms')
    expect(KEYS.filter(key => cache.peek(key) !== undefined)).toHaveLength(KEYS.length)
  })

  it('gets clears from its primaries too after the takeover, because a caller may not know of its weight', async () => {
    const { t } = await busyMesh({ seed: 1487 })
    await join(t)
    await t.until(products(t, NEWCOMER).getMany(KEYS))
    await msUntilKeys(t)
    await t.run('1s')
    const sent = spyOnMessages(t, FIRST_OLD)
    await t.until(products(t, FIRST_OLD + 1).clear())
    const changes = sent.flatMap(({ peer, message }) =>
      peer === mesh(t, NEWCOMER).id && message.type === 'invalidate' ? [message.change.type] : []
    )
    expect(changes).toContain('clear')
  })

  it('takes its keys while a member leaves, and does not delay that', async () => {
    const { t } = await busyMesh({ seed: 1495, value: LARGE })
    await join(t)
    const left = watch(t, mesh(t, FIRST_OLD).leave())
    expect(await msUntilKeys(t)).toBeLessThan(2_000)
    expect(left.state).toBe('pending')
    expect((await t.until(left.promise, '1s')).remaining.records).toBe(0)
  })

  it('gets copies as soon as the only member begins to leave, even if its own request is late', async () => {
    const { t } = await busyMesh({ seed: 16_714, old: [{}] })
    await join(t)
    vi.spyOn(t.partsOf(NEWCOMER).replicator, 'prepare').mockReturnValue(new Promise(() => {}))
    void mesh(t, FIRST_OLD).leave()
    await t.run('1s')
    expect([hasKeys(t, NEWCOMER), mesh(t, NEWCOMER).stats().records]).toEqual([false, KEYS.length])
  })

  it('does not delay a newcomer that finds the mesh calm', async () => {
    const { t, old } = await busyMesh({ seed: 1496, value: LARGE })
    for (const index of old) t.slow(index, '20ms')
    await join(t)
    for (const index of old) t.useCpu(index, 0)
    for (const index of old) t.slow(index, 0)
    await t.run('1s')
    t.restart(SECOND_NEWCOMER)
    expect(await msUntilKeys(t, SECOND_NEWCOMER)).toBeLessThan(2_000)
  })

  it('takes its keys at once if a member crashes', async () => {
    const { t } = await busyMesh({ seed: 1497 })
    await join(t)
    t.crash(FIRST_OLD)
    expect(await msUntilKeys(t)).toBeLessThan(2_000)
    expect(await countValues(t, NEWCOMER)).toBe(KEYS.length)
  })

  it.each([1, 3])('gets all values if all %i old members leave at once', async count => {
    const { t, old } = await busyMesh({ seed: 1498, old: times(count, () => ({})) })
    await join(t)
    await t.until(Promise.all(old.map(index => mesh(t, index).leave())))
    expect(await countValues(t, NEWCOMER)).toBe(KEYS.length)
  })

  it('ends the slow pace a minute after its takeover', async () => {
    const { t } = await busyMesh({ seed: 1499 })
    await join(t)
    await msUntilKeys(t)
    const joinsSlowly = () => t.partsOf(FIRST_OLD).topology.recordOf(mesh(t, NEWCOMER).id)?.joinsSlowly
    await t.run('59s')
    expect(joinsSlowly()).toBe(true)
    await t.run('2s')
    expect(joinsSlowly()).toBe(false)
  })
})
