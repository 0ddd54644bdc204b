/** Links that carry less than the members want to send. Nothing may be sent twice only because it is late. */
import { expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { keyOf, keysOf, mesh, orOurError, products, withProducts } from '../../support/scenario.ts'

const MEGABYTE = new Uint8Array(1_000_000)
const ROOMY = { options: { memory: '1gb' } } as const

/** From now on, a lane carries so many megabytes a second. The result tells how many were sent since then. */
function narrow(t: Cluster, megabytesPerSecond: number): () => number {
  t.network.faults.bytesPerSecond = megabytesPerSecond * 1e6
  let bytes = 0
  const send = t.network.send.bind(t.network)
  t.network.send = (from, link, lane, frame) => {
    const isTaken = send(from, link, lane, frame)
    if (isTaken && lane === 'bulk') bytes += frame.length
    return isTaken
  }
  return () => Math.round(bytes / 1e6)
}

it('a primary fetches each value once after a split', async () => {
  const t = await withProducts(2, 1, {}, ROOMY)
  const keys = keysOf(t, 0, 12)
  t.cut([0], [1])
  await t.run('5s')
  for (const key of keys) await t.until(products(t, 1).set(key, MEGABYTE))
  const sent = narrow(t, 1)
  t.heal()
  await t.run('30s')
  expect(mesh(t, 0).stats()).toMatchObject({ records: 12, partitionsSyncing: 0 })
  expect(sent()).toBeLessThanOrEqual(24)
})

it('a primary keeps its partitions if the link has no capacity for all that it fetches', {
  tags: ['long']
}, async () => {
  const t = await withProducts(2, 8, { maxValueBytes: '8mb' }, ROOMY)
  const keys = keysOf(t, 0, 8)
  t.cut([0], [1])
  await t.run('5s')
  for (const key of keys) await t.until(products(t, 1).set(key, new Uint8Array(7_000_000)))
  narrow(t, 10)
  t.heal()
  while (mesh(t, 0).stats().records === 0) await t.run('50ms')
  const { viewSyncsTotal } = mesh(t, 0).stats()
  await t.run('8s')
  expect(mesh(t, 1).stats().requestsOverloadedTotal).toBeGreaterThan(0)
  expect(mesh(t, 0).stats()).toMatchObject({ records: 8, viewSyncsTotal })
})

it('a backup gets a value once, although pings wait for 5 s behind it', async () => {
  const t = await withProducts(2, 2)
  const sent = narrow(t, 0.1)
  await t.until(products(t, 0).set(keyOf(t, 0), MEGABYTE, { backupAcks: 0 }))
  await t.until(products(t, 0).waitForBackups({ timeout: '11s' }))
  expect(sent()).toBe(1)
  expect(t.meshes.map(member => member.stats().linksSilentTotal)).toEqual([0, 0])
})

it('a burst of writes is sent once, and succeeds', async () => {
  const t = await withProducts(2, 3, { backups: 0 })
  const sent = narrow(t, 1)
  await t.until(Promise.all(keysOf(t, 1, 4).map(key => products(t, 0).set(key, MEGABYTE))))
  expect(sent()).toBe(4)
})

it('a burst of reads is answered once', async () => {
  const t = await withProducts(2, 4, { backups: 0 })
  const keys = keysOf(t, 1, 4)
  for (const key of keys) await t.until(products(t, 1).set(key, MEGABYTE))
  const sent = narrow(t, 1)
  await t.until(Promise.all(keys.map(key => products(t, 0).get(key))))
  expect(sent()).toBe(4)
})

it('a read waits for a value that takes longer than the timeout to arrive', async () => {
  const t = await withProducts(2, 7, { backups: 0 })
  await t.until(products(t, 1).set(keyOf(t, 1), MEGABYTE))
  const sent = narrow(t, 0.22)
  await t.until(products(t, 0).get(keyOf(t, 1)))
  expect(sent()).toBe(1)
})

it('another region keeps its contact while a value takes 16 s to arrive', async () => {
  const t = await withProducts(2, 5, { regions: 'copy' }, { options: index => ({ region: `r${index}` }) })
  const sent = narrow(t, 0.06)
  await t.until(products(t, 0).set('large', MEGABYTE))
  await t.run('1s')
  // The reply to this change waits behind the value.
  await t.until(products(t, 1).set('small', 1))
  await t.until(products(t, 0).waitForBackups({ regions: true, timeout: '20s' }))
  expect(sent()).toBe(1)
})

it('the warning about a late region names the narrow path', async () => {
  const t = await withProducts(2, 6, { regions: 'copy' }, { options: index => ({ region: `r${index}` }) })
  narrow(t, 0.1)
  for (const key of ['a', 'b', 'c', 'd']) await t.until(products(t, 0).set(key, MEGABYTE))
  await t.run('38s')
  expect(mesh(t, 0).memberStats().warnings).toMatchObject([{ message: expect.stringContaining('too narrow') }])
})

/** Makes a call each second. The result has the warnings of member 0. */
async function warningsOf(t: Cluster, call: (second: number) => Promise<unknown>): Promise<readonly object[]> {
  for (let second = 0; second < 30; second++) {
    void orOurError(call(second))
    await t.run('1s')
  }
  return mesh(t, 0).memberStats().warnings
}

const LATE = { code: 'CACHEMESH_TIMEOUTS', message: expect.stringMatching(/^member-1\S* answers too late/) }

it('one warning names the peer if writes exceed the link', async () => {
  const t = await withProducts(2, 9, { backups: 0 })
  narrow(t, 0.5)
  expect(await warningsOf(t, () => products(t, 0).set(keyOf(t, 1), MEGABYTE))).toMatchObject([LATE])
})

it('one warning names the peer if a narrow link sends reads to the origin', { tags: ['long'] }, async () => {
  const t = await withProducts(2, 10, { backups: 0, load: () => MEGABYTE }, ROOMY)
  const keys = keysOf(t, 1, 5)
  await t.until(products(t, 1).getMany(keys))
  narrow(t, 0.5)
  expect(await warningsOf(t, second => products(t, 0).get(keys[second % 5] as string))).toMatchObject([LATE])
  expect(mesh(t, 0).stats().requestsTimedOutTotal).toBe(0)
})

it('a member that hangs gives no warning about the network', async () => {
  const t = await withProducts(3, 11, { backups: 0 })
  const key = keyOf(t, 1)
  t.pause(1)
  expect(await warningsOf(t, () => products(t, 0).set(key, 1))).toEqual([])
  expect(mesh(t, 0).stats().requestsTimedOutTotal).toBeGreaterThan(0)
})

it('a burst of leased loads is stored, although the results wait for the link', async () => {
  const t = await withProducts(2, 12, { backups: 0 })
  const keys = keysOf(t, 1, 8)
  narrow(t, 1)
  await t.until(Promise.all(keys.map(key => products(t, 0).getOrSet(key, () => MEGABYTE))))
  await t.run('10s')
  expect(mesh(t, 1).stats()).toMatchObject({ records: 8, leasesLostTotal: 0 })
})

/** Member 1 has 3 MB of values that are too small for the bulk lane. They need 3 s to member 0. */
async function withSmallValues(seed: number): Promise<{ t: Cluster; keys: string[] }> {
  const t = await withProducts(3, seed, { backups: 0 })
  const keys = keysOf(t, 1, 200)
  await t.until(Promise.all(keys.map(key => products(t, 1).set(key, new Uint8Array(15_000)))))
  narrow(t, 1)
  return { t, keys }
}

it('a reader keeps its link while pings wait behind many small replies', async () => {
  const { t, keys } = await withSmallValues(13)
  await t.until(Promise.all(keys.map(key => products(t, 0).get(key))))
  expect(mesh(t, 1).stats().linksSilentTotal).toBe(0)
})

it('getMany waits while its values arrive', async () => {
  const { t, keys } = await withSmallValues(14)
  expect(await t.until(products(t, 0).getMany(keys))).not.toContain(undefined)
})

/** Member 0 publishes a megabyte a second, for so many seconds. All members listen. */
async function flood(t: Cluster, seconds: number): Promise<void> {
  for (const member of t.meshes) member.topic('flood').subscribe(() => {})
  for (let sent = 0; sent < 20 * seconds; sent++) {
    mesh(t, 0).topic('flood').publish(new Uint8Array(50_000))
    await t.run('50ms')
  }
}

it('all links stay while pings wait behind the messages of a topic', async () => {
  const t = await withProducts(3, 15)
  narrow(t, 0.1)
  await flood(t, 10)
  expect(t.meshes.map(member => member.stats().linksSilentTotal)).toEqual([0, 0, 0])
})

it.each([
  [0, 1],
  [1, 0]
])(
  'the messages of a topic do not hide that the path from %i to %i is broken',
  { tags: ['long'] },
  async (from, to) => {
    const t = await withProducts(3, 16)
    await flood(t, 1)
    t.cutOneWay([from], [to])
    // The second of silence begins only with the next ping of this peer, and the peers are pinged in turn.
    await flood(t, 3)
    expect(mesh(t, 0).members.filter(({ relay }) => relay !== undefined)).toHaveLength(1)
  }
)

/** Makes calls at a steady rate, whether or not earlier ones have completed. The outcomes come when all have. */
async function steadily(t: Cluster, perSecond: number, seconds: number, call: (i: number) => Promise<unknown>) {
  const outcomes: Promise<string>[] = []
  for (let i = 0; i < perSecond * seconds; i++) {
    outcomes.push(
      call(i).then(
        () => 'ok',
        error => error.code
      )
    )
    await t.run(1_000 / perSecond)
  }
  return async () => new Set(await t.until(Promise.all(outcomes)))
}

it('writes beyond the speed of a link are refused, and the others succeed', async () => {
  const t = await withProducts(2, 20, { backups: 0 }, ROOMY)
  const key = keyOf(t, 0)
  const value = new Uint8Array(50_000)
  const write = () => products(t, 1).set(key, value)
  narrow(t, 1)
  await steadily(t, 40, 10, write)
  const outcomes = await steadily(t, 40, 5, write)
  expect(await outcomes()).toEqual(new Set(['ok', 'ERR_MESH_OVERLOADED']))
})

it('reads succeed soon after a peak, because values without a reader are not sent', async () => {
  const t = await withProducts(2, 21, { backups: 0 }, ROOMY)
  const key = keyOf(t, 0)
  await t.until(products(t, 0).set(key, MEGABYTE))
  const read = () => products(t, 1).get(key, { timeout: '3s' })
  narrow(t, 4)
  await steadily(t, 10, 10, read)
  await steadily(t, 2, 5, read)
  const outcomes = await steadily(t, 2, 5, read)
  expect(await outcomes()).toEqual(new Set(['ok']))
})
