/** More writes at once than a link or a primary takes. They wait for capacity in order (`write-limiter.ts`). */
import { expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { errorOf, keysOf, mesh, primaryOfKey, products, times, watch, withProducts } from '../../support/scenario.ts'

const MEGABYTE = new Uint8Array(1_000_000)
/** Member 0 holds no keys. */
const options = (index: number) => ({ memory: '400mb', weight: Math.min(index, 1) }) as const

/** Member 0 writes 40 MB to member 1. */
async function burst(seed: number, { isFrozen = false } = {}) {
  const t = await withProducts(3, seed, { backups: 0 }, { options })
  const [spare, ...keys] = keysOf(t, 1, 41) as [string, ...string[]]
  if (isFrozen) t.pause(1)
  return { t, spare, writes: Promise.all(keys.map(key => products(t, 0).set(key, MEGABYTE))) }
}

it('20,000 changes of one key are made once each, in the order of their calls', { tags: ['long'] }, async () => {
  const t = await withProducts(2, 9300, {}, { options })
  const visits = mesh(t, 0).counter('visits', { ttl: '1h' })
  const counts = await t.until(Promise.all(times(20_000, () => visits.add('home', 1))))
  expect(counts.findIndex(({ value }, i) => value !== i + 1)).toBe(-1)
})

it('a member that leaves sends its waiting writes first', { tags: ['long'] }, async () => {
  const { t, writes } = await burst(9301)
  await t.until(Promise.all([writes, mesh(t, 0).leave()]))
  expect(await t.until(products(t, 2).size())).toBe(40)
})

it('waiting writes go to the next primary after a crash', async () => {
  const { t, writes } = await burst(9302, { isFrozen: true })
  await t.run('100ms')
  t.crash(1)
  await t.until(writes)
  expect(await t.until(products(t, 2).size())).toBe(40)
})

it('a write that finds no capacity in time is never made, and other primaries get theirs', async () => {
  const { t, spare, writes } = await burst(9303, { isFrozen: true })
  const other = watch(t, products(t, 0).set(keysOf(t, 2, 1)[0] as string, MEGABYTE))
  const beganMs = t.now
  const error = await errorOf(t, products(t, 0).set(spare, MEGABYTE, { timeout: '400ms' }))
  expect([error.code, Math.round(t.now - beganMs)]).toEqual(['ERR_MESH_OVERLOADED', 300])
  expect(other.value).toBeDefined()
  t.resume(1)
  await t.until(writes)
  expect(await t.until(products(t, 2).has(spare))).toBe(false)
})

it('writes that wait for a frozen backup leave their capacity to others', async () => {
  const t = await withProducts(3, 9304, {}, { options })
  const [spare, ...keys] = keysOf(t, 1, 21) as [string, ...string[]]
  t.pause(2)
  for (const key of keys) watch(t, products(t, 0).set(key, MEGABYTE))
  expect(await t.until(products(t, 0).set(spare, MEGABYTE, { backupAcks: 0, timeout: '500ms' }))).toBeDefined()
})

it('a write that the origin has already passes the waiting ones', { tags: ['long'] }, async () => {
  let ended = 0
  const writer = (): void => {
    const others = mesh(t, 0).cache('others', { ttl: '1h' })
    for (let i = 0; i < 60; i++) void others.set(`k${i}`, MEGABYTE).then(() => ended++)
  }
  const t: Cluster = await withProducts(2, 9305, { writer }, { options })
  expect(
    await t.until(
      products(t, 0)
        .set('lamp', MEGABYTE)
        .then(() => ended)
    )
  ).toBeLessThan(30)
  await t.run('1s')
  expect(ended).toBe(60)
})

it('a write does not pass a waiting one of its key if this member has become the primary', {
  tags: ['long']
}, async () => {
  const t = await withProducts(3, 9306, { backups: 0 }, { options: () => ({ memory: '400mb' }) })
  const keys = keysOf(t, 1, 60)
  t.pause(1)
  const writes = keys.map(key => products(t, 0).set(key, MEGABYTE))
  t.slow(2, 40)
  t.crash(1)
  await t.until(Promise.race(writes))
  const last = keys.findLast(key => primaryOfKey(t, key) === 0) as string
  await t.until(products(t, 0).has(last))
  await t.until(Promise.all([...writes, products(t, 0).set(last, 'later')]))
  expect((await t.until(products(t, 0).get(last))) === 'later').toBe(true)
})

it('150,000 local changes of one key wait for their backup in the order of their calls', {
  tags: ['long']
}, async () => {
  const t = await withProducts(2, 9307)
  const [key] = keysOf(t, 0, 1) as [string]
  const count = 150_000
  await t.until(Promise.all(times(count, i => products(t, 0).set(key, i, { backupAcks: i < count - 1 ? 'all' : 0 }))))
  expect(await t.until(products(t, 1).get(key))).toBe(count - 1)
})

it.each([
  ['a lone member', 1, {}],
  ['a cache without backups', 2, { backups: 0 }]
])('%s takes more local deletes at once than the queue holds', { tags: ['long'] }, async (_, size, ofCache) => {
  const t = await withProducts(size, 9308, ofCache)
  const [key] = keysOf(t, 0, 1) as [string]
  await t.until(Promise.all(times(170_000, () => products(t, 0).delete(key))))
  expect(mesh(t, 0).stats().requestsOverloadedTotal).toBe(0)
})

it('the bursts of ten members to one primary all wait for a slow backup', { tags: ['long'] }, async () => {
  const t = await withProducts(10, 9309)
  const [key] = keysHeldBy(t, 1, 0, 1) as [string]
  t.slow(1, 100)
  await t.until(Promise.all(t.meshes.flatMap((_, index) => times(14_000, i => products(t, index).set(key, i)))))
  expect(mesh(t, 0).stats().writesUnderReplicatedTotal).toBe(0)
})
