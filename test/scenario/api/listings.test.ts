/** `keys`, `entries` and `size` are exact while members join, leave and crash, because a listing waits for moving records. */
import { expect, it, vi } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import { formed, mesh, products, times } from '../../support/scenario.ts'

const KEYS = times(1_000, i => `key-${i}`).sort()

/** Each round, one member leaves or crashes and comes back. Two others list all the time, and one of them also writes. */
async function listingsWhileMembersMove(rounds: number): Promise<void> {
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', backups: 1 })
  const t = await formed(5, { seed: 8_500, start })
  await t.until(products<number>(t, 0).setMany(KEYS.map((key, i) => [key, i] as const)))
  let isOver = false
  let listings = 0
  const list = async (by: number): Promise<void> => {
    for (; !isOver; listings++) {
      const keys: unknown[] = []
      for await (const key of products(t, by).keys()) keys.push(key)
      expect(keys.sort(), `listing ${listings} of member ${by}`).toEqual(KEYS)
      expect(await products(t, by).size()).toBe(KEYS.length)
      await products<number>(t, by).set(KEYS[listings % KEYS.length] as string, listings)
      await t.sleep(100)
    }
  }
  const lists = Promise.all([0, 1].map(list))
  for (let round = 0; round < rounds; round++) {
    const mover = 2 + (round % 3)
    if (round % 4 === 3) t.crash(mover)
    else await t.until(Promise.race([mesh(t, mover).leave(), lists]))
    await t.until(Promise.race([t.sleep(round % 4 === 3 ? 3_000 : 300), lists]))
    t.restart(mover)
    await t.until(Promise.race([t.sleep(1_500), lists]))
  }
  isOver = true
  await t.until(lists)
  expect(listings).toBeGreaterThan(rounds)
}

it('a listing is exact while members join and leave', { tags: ['long'] }, async () => {
  await listingsWhileMembersMove(4)
})

/** In twelve rounds, each of the three members leaves and crashes. */
it('a listing is exact in each of 12 joins and leaves', { tags: ['long'] }, async () => {
  await listingsWhileMembersMove(12)
})

it('a cursor is continued by any member, and lists each key once, while a member joins and leaves', {
  tags: ['long']
}, async () => {
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', backups: 1 })
  const t = await formed(3, { seed: 8_501, start })
  const keys = times(9_000, i => `key-${i}`).sort()
  await t.until(products<number>(t, 0).setMany(keys.map((key, i) => [key, i] as const)))
  const moving = mesh(t, 2).leave()
  const found: string[] = []
  let calls = 0
  for (let cursor = 0; cursor > 0 || calls === 0; calls++) {
    const part = await t.until(products(t, calls % 2).scan(cursor))
    found.push(...part.keys)
    cursor = part.cursor
    if (calls === 1) await t.until(moving)
    if (calls === 2) t.restart(2)
    await t.run('300ms')
  }
  expect(found.sort()).toEqual(keys)
  expect(calls).toBeGreaterThan(3)
  expect(await t.until(products(t, 0).scan(999_999))).toEqual({ keys: [], cursor: 0 })
})

it('many listings at once ask for a few pages at a time', async () => {
  const t = await formed(2, { seed: 8_510, start: member => member.cache('products', { ttl: '1h' }) })
  await t.until(products<number>(t, 0).set('key', 1))
  const { client } = (mesh(t, 0) as LocalMember).modules
  const ask = client.request.bind(client)
  let open = 0
  let most = 0
  vi.spyOn(client, 'request').mockImplementation((member, request, terms) => {
    if (request.type !== 'keys') return ask(member, request, terms)
    most = Math.max(most, ++open)
    return ask(member, request, terms).finally(() => open--)
  })
  expect(await t.until(Promise.all(times(20, () => products(t, 0).size())))).toEqual(times(20, () => 1))
  expect(most).toBe(4)
})

it('a member refuses more than 1,024 listings at once, and takes new ones after them', {
  tags: ['all-partitions']
}, async () => {
  const t = await formed(1, { seed: 8_511, start: member => member.cache('products', { ttl: '1h' }) })
  const scanEnd = () => products(t, 0).scan(4_095)
  const results = await t.until(Promise.allSettled(times(1_025, scanEnd)))
  expect(results.filter(({ status }) => status === 'rejected')).toMatchObject([
    { reason: { code: 'ERR_MESH_OVERLOADED' } }
  ])
  expect(await t.until(scanEnd())).toEqual({ keys: [], cursor: 0 })
})

it('listings that wait behind those for a silent member time out too', async () => {
  const t = await formed(2, { seed: 8_512, start: member => member.cache('products', { ttl: '1h' }) })
  t.pause(1)
  const results = await t.until(Promise.allSettled(times(6, () => products(t, 0).size({ timeout: 300 }))))
  expect(results).toMatchObject(times(6, () => ({ reason: { code: 'ERR_MESH_TIMEOUT' } })))
})
