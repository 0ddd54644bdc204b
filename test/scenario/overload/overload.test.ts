/**
 * A slow member and a dead one look the same at first. The mesh must not send cached reads to the database because of
 * the slow one, and must not keep readers waiting because of the dead one.
 */
import { expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import { RpcServer } from '../../../lib/cluster/rpc/server.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { plant } from '../../support/plant.ts'
import { keysOf, mesh, products, replicasOf, times, watch, weighing, withProducts } from '../../support/scenario.ts'

const KEYS = times(100, i => `product ${i}`)
const MEMBERS = [0, 1, 2, 3]

/** Four members that have cached all keys. No backup and no near copy answers in place of a primary. */
async function meshWithCachedKeys(seed: number): Promise<{ t: Cluster; loads: () => number }> {
  let calls = 0
  const load = async (id: string): Promise<string> => {
    calls++
    await t.sleep('10ms')
    return `row ${id}`
  }
  const t: Cluster = await withProducts(MEMBERS.length, seed, { backups: 0, near: false, load })
  await t.until(products(t, 0).getMany(KEYS))
  await t.run('5s')
  expect(calls).toBe(KEYS.length)
  return { t, loads: () => calls - KEYS.length }
}

/** Reads each key once a second, in turn at each of these members. Returns how long the reads took. */
async function readFor(t: Cluster, seconds: number, readers: readonly number[]): Promise<number[]> {
  const reads: Promise<number>[] = []
  for (const second of times(seconds, i => i)) {
    for (const [i, key] of KEYS.entries()) {
      const beganMs = t.now
      const reader = mesh(t, readers[(second + i) % readers.length] as number)
      const read = reader.cache('products').get(key)
      reads.push(read.then(() => t.now - beganMs))
      await t.run(1_000 / KEYS.length)
    }
  }
  return t.until(Promise.all(reads))
}

it.each([
  ['all members take 60 ms for a turn of their event loop', [60, 60, 60, 60]],
  ['all members take 120 ms', [120, 120, 120, 120]],
  ['all members take 400 ms', [400, 400, 400, 400]],
  ['one member takes 200 ms', [200, 0, 0, 0]]
])(
  'of the reads of cached keys, one in fifty at most calls the loader if %s',
  { tags: ['long'] },
  async (_, msPerTurn) => {
    const { t, loads } = await meshWithCachedKeys(8450)
    for (const [index, ms] of msPerTurn.entries()) t.slow(index, ms)
    const { length } = await readFor(t, 5, MEMBERS)
    expect(loads()).toBeLessThanOrEqual(length / 50)
  }
)

/** Each page reads ten keys, and then blocks the process for at least so long. Returns the number of reads. */
async function renderPages(t: Cluster, index: number, msPerPage: number, untilMs: number): Promise<number> {
  let reads = 0
  for (let page = index; t.now < untilMs; page++) {
    await Promise.all(times(10, i => products(t, index).get(KEYS[(37 * page + 10 * i) % KEYS.length] as string)))
    reads += 10
    t.pause(index)
    await t.sleep(msPerPage * (1 + (page % 5) / 8))
    t.resume(index)
  }
  return reads
}

it.each([50, 120, 300])(
  'one in a hundred at most does so if all members render pages of %s ms',
  { tags: ['long', 'all-partitions'] },
  async msPerPage => {
    const { t, loads } = await meshWithCachedKeys(8480)
    const untilMs = t.now + 10_000
    const reads = await t.until(Promise.all(MEMBERS.map(index => renderPages(t, index, msPerPage, untilMs))))
    expect(loads()).toBeLessThanOrEqual(reads.reduce((sum, each) => sum + each) / 100)
  }
)

it.each([
  ['is killed', (t: Cluster) => t.crash(0)],
  ['is frozen', (t: Cluster) => t.pause(0)],
  ['loses its power', (t: Cluster) => t.losePower(0)]
])(
  'of the reads with a loader, 99 in 100 take less than 200 ms after a member %s',
  { tags: ['long'] },
  async (_, fail) => {
    const { t } = await meshWithCachedKeys(8460)
    fail(t)
    const tookMs = await readFor(t, 6, [1, 2, 3])
    expect(tookMs.filter(ms => ms >= 200).length).toBeLessThanOrEqual(tookMs.length / 100)
  }
)

it.each([
  [3, 4],
  [3, 1],
  [1, 4]
])(
  '99 in 100 take less than 350 ms if the frozen member was blocked for %s s, %s s before',
  { tags: ['long'] },
  async (blocked, ran) => {
    const { t } = await meshWithCachedKeys(8470)
    t.pause(0)
    await readFor(t, blocked, [1, 2, 3])
    t.resume(0)
    await readFor(t, ran, [1, 2, 3])
    t.pause(0)
    const tookMs = await readFor(t, 6, [1, 2, 3])
    expect(tookMs.filter(ms => ms >= 350).length).toBeLessThanOrEqual(tookMs.length / 100)
  }
)

it('a backup that is known to be slow gets more time if the primary is silent', { tags: ['long'] }, async () => {
  let loads = 0
  const t = await withProducts(
    3,
    8475,
    { near: false, load: () => ++loads },
    { options: index => ({ weight: index === 0 ? 0 : 1 }) }
  )
  await t.until(products(t, 1).setMany(KEYS.map(key => [key, 'stored'])))
  await t.run('5s')
  t.slow(2, 140)
  await readFor(t, 2, [0])
  t.pause(1)
  await t.until(products(t, 0).get(KEYS[replicasOf(t, KEYS).indexOf(1)] as string))
  loads = 0
  await readFor(t, 1, [0])
  expect(loads).toBe(0)
})

it('a read of a missing key does not give a frozen primary the time of its slow backup', async () => {
  const t = await withProducts(3, 8476, { load: () => 'row' }, { options: weighing([0, 1, 1]) })
  await t.run('6s')
  for (const key of keysOf(t, 2, 2)) {
    t.pause(2)
    watch(t, products(t, 0).get(key))
    await t.run('900ms')
    t.resume(2)
    await t.run('200ms')
  }
  const [first, second] = keysOf(t, 1, 2) as [string, string]
  t.pause(1)
  await t.until(products(t, 0).get(first))
  const read = watch(t, products(t, 0).get(second))
  await t.run('150ms')
  expect(read.value).toBe('row')
})

it('a new process waits for its silent primary, even if it is the only backup itself', async () => {
  let loads = 0
  const t = await withProducts(2, 8477, { load: () => ++loads })
  t.pause(1)
  for (const key of keysOf(t, 1, 2)) {
    watch(t, products(t, 0).get(key))
    await t.run('200ms')
  }
  expect(loads).toBe(0)
})

it('a read waits for a primary that has no capacity for a second, and calls no loader', async () => {
  const { t, loads } = await meshWithCachedKeys(8495)
  const key = KEYS[replicasOf(t, KEYS).indexOf(1)] as string
  const { serve } = RpcServer.prototype
  const untilMs = t.now + 1_000
  plant(RpcServer.prototype, 'serve', function (this: RpcServer, peer, request, respond) {
    if (request.type !== 'read' || t.now >= untilMs) return serve.call(this, peer, request, respond)
    respond({ type: 'overloaded' })
    return undefined
  })
  expect(await t.until(products(t, 0).get(key))).toBe(`row ${key}`)
  expect([loads(), t.now >= untilMs]).toEqual([0, true])
})

/** Member 0 holds no keys, so all of its reads go over one link. */
async function burstOf(
  count: number,
  value: unknown,
  read: (cache: Cache<unknown>, keys: string[]) => Promise<unknown[]>
) {
  let loads = 0
  const options = (index: number) => ({ memory: '400mb', weight: index }) as const
  const t = await withProducts(2, 8490, { backups: 0, load: () => ++loads }, { options })
  const keys = times(count, i => `key ${i}`)
  await t.until(products(t, 1).setMany(keys.map(key => [key, value])))
  await t.run('5s')
  const values = await t.until(read(products(t, 0), keys))
  const wasOverloaded = t.meshes.some(member => member.stats().requestsOverloadedTotal > 0)
  return { loads, found: values.filter(each => each !== undefined).length, wasOverloaded }
}

it('a getMany gets all values, although they do not fit into the link at once', { tags: ['long'] }, async () => {
  const outcome = await burstOf(1_200, new Uint8Array(45_000), (cache, keys) => cache.getMany(keys))
  expect(outcome).toEqual({ loads: 0, found: 1_200, wasOverloaded: false })
})

it('all results of a getOrSetMany are stored, although they do not fit into the link at once', {
  tags: ['long']
}, async () => {
  const t = await withProducts(2, 8491, { backups: 0 }, { options: index => ({ memory: '400mb', weight: index }) })
  const value = new Uint8Array(500_000)
  await t.until(products(t, 0).getOrSetMany(KEYS, missing => missing.map(() => value)))
  await t.run('3s')
  expect(await t.until(products(t, 0).size())).toBe(KEYS.length)
})

it('single reads wait for their turn if the values of earlier ones fill the link', { tags: ['long'] }, async () => {
  const readEach = (cache: Cache<unknown>, keys: string[]) => Promise.all(keys.map(key => cache.get(key)))
  const outcome = await burstOf(1_200, new Uint8Array(45_000), readEach)
  expect(outcome).toEqual({ loads: 0, found: 1_200, wasOverloaded: true })
})

it('more reads than a member accepts at once call no loader', { tags: ['long'] }, async () => {
  const outcome = await burstOf(20_000, 1, (cache, keys) => Promise.all(keys.map(key => cache.get(key))))
  expect(outcome).toEqual({ loads: 0, found: 20_000, wasOverloaded: true })
})
