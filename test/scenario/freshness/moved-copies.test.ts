/**
 * A join or a leave voids only the near copies of moved partitions, and writes wait for that (near-cache.md N4).
 * `revalidation.test.ts` shows how the copies return.
 */
import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import { READ_LEASE_MS_MAX } from '../../../lib/cache/near-cache/read-lease-manager.ts'
import { Revalidator } from '../../../lib/cache/near-cache/revalidator.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { spyOnMessages } from '../../support/messages.ts'
import { untilTableChanges, withoutMember } from '../../support/moves.ts'
import { hold } from '../../support/near.ts'
import { plant } from '../../support/plant.ts'
import {
  keyOf,
  keysOf,
  mesh,
  products,
  replicasOf,
  times,
  watch,
  weighing,
  withProducts
} from '../../support/scenario.ts'

const READER = 4
const KEYS = times(400, i => `key-${i}`)
const options = weighing([1, 1, 1, 1, 0])

/** Four members with keys, and a reader that has a copy of each of `KEYS`. */
async function withCopies(seed: number, before: (t: Cluster) => Promise<void> = async () => {}): Promise<Cluster> {
  const t = await withProducts(5, seed, {}, { options })
  await before(t)
  await t.until(products(t, 1).setMany(KEYS.map(key => [key, 'v1'] as const)))
  await t.until(products(t, READER).getMany(KEYS))
  return t
}

async function leave(t: Cluster): Promise<void> {
  await t.until(mesh(t, 0).leave())
  await t.run('100ms')
}

async function join(t: Cluster): Promise<void> {
  t.restart(0)
  await t.until(mesh(t, 0).ready({ warm: 1 }))
  await t.run('100ms')
}

describe.each([
  ['leaves', undefined, leave],
  ['joins', leave, join]
])('when a member %s', (_, before, change) => {
  it('the copies of the keys that stay answer on, and those of the others are void until they are revalidated', {
    tags: ['long']
  }, async () => {
    plant(Revalidator.prototype, 'schedule', () => {})
    const t = await withCopies(12_300, before)
    const primariesBefore = replicasOf(t, KEYS, { by: READER })
    await change(t)
    const hasStayed = replicasOf(t, KEYS, { by: READER }).map((primary, i) => primary === primariesBefore[i])
    expect(hasStayed.filter(Boolean).length).toBeGreaterThan(0.6 * KEYS.length)
    // These reads renew the leases.
    const others = times(40, i => `other-${i}`)
    await t.until(products(t, 1).setMany(others.map(key => [key, 'v1'] as const)))
    await t.until(products(t, READER).getMany(others))
    expect(KEYS.map(key => products(t, READER).peek(key) !== undefined)).toEqual(hasStayed)
  })
})

it('a primary names its moved partitions in one message, and sends none for their keys', async () => {
  const t = await withCopies(12_301, leave)
  const sent = spyOnMessages(t, 1)
  await join(t)
  await t.run('5s')
  const changes = sent.flatMap(({ peer, message }) =>
    peer === mesh(t, READER).id && message.type === 'invalidate' ? [message.change.type] : []
  )
  expect(changes).toEqual(['dropPartitions'])
})

it('a move does not make a cache back off', async () => {
  const t = await withProducts(3, 12_302, {}, { options: weighing([1, 1, 0]) })
  const keys = keysOf(t, 0, 400)
  await t.until(products(t, 1).setMany(keys.map(key => [key, 'v1'] as const)))
  await t.until(products(t, 2).getMany(keys))
  await leave(t)
  for (const key of keys.slice(0, 5)) await hold(t, 2, key)
})

it.each(['get', 'getMany'] as const)('a cache that has backed off still renews its lease by %s', async method => {
  const t = await withProducts(2, 12_303, { backups: 0 })
  const [steady, ...changing] = keysOf(t, 0, 400) as [string, ...string[]]
  const reader = products(t, 1)
  await t.until(products(t, 0).setMany([steady, ...changing].map(key => [key, 'v1'] as const)))
  await t.until(reader.getMany([steady, ...changing]))
  await t.until(products(t, 0).deleteMany(changing))
  for (const _ of times(3, i => i)) {
    await t.run(READ_LEASE_MS_MAX)
    await t.until(method === 'get' ? reader.get(steady) : reader.getMany([steady]))
    expect(reader.peek(steady)).toBe('v1')
  }
})

it('a member that gives up its keys uses no copy from then on, because it may miss a clear', async () => {
  const t = await withProducts(3, 12_304)
  const key = keyOf(t, 0)
  await t.until(products(t, 0).set(key, 'v1'))
  await hold(t, 2, key)
  watch(t, mesh(t, 2).leave())
  while (mesh(t, 2).members.find(({ self }) => self)?.status !== 'leaving') await t.run(0.1)
  expect(products(t, 2).peek(key)).toBeUndefined()
})

it('a holder that was declared dead is told to drop all copies, for the same reason', async () => {
  const t = await withProducts(3, 12_305)
  const key = keyOf(t, 0)
  await t.until(products(t, 0).set(key, 'v1'))
  await hold(t, 2, key)
  const sent = spyOnMessages(t, 0)
  t.pause(2)
  await t.run('5s')
  expect(sent.map(({ message }) => message)).toContainEqual(expect.objectContaining({ change: { type: 'dropAll' } }))
})

describe.each(['joins', 'leaves'])(
  'while a member %s, and a holder has not yet learned that its key has moved',
  event => {
    const [MOVER, WRITER] = [0, 1]

    /** The holder's event loop blocks when the key moves. */
    async function moveKey(seed: number) {
      const t = await withProducts(5, seed, {}, { options })
      const [key] = keysHeldBy(t, 1, MOVER, 2) as [string]
      await t.until(products(t, WRITER).set(key, 'v1'))
      if (event === 'joins') await withoutMember(t, MOVER)
      await hold(t, READER, key)
      if (event === 'joins') t.restart(MOVER)
      else void mesh(t, MOVER).leave()
      await untilTableChanges(t, MOVER, () => t.pause(READER))
      await t.run('20ms')
      return { t, key }
    }

    it.each<[string, (cache: Cache<unknown>, key: string) => Promise<unknown>]>([
      ['a `set`', (cache, key) => cache.set(key, 'v2')],
      ['a `delete`', (cache, key) => cache.delete(key)],
      ['a `clear`', cache => cache.clear()],
      ['a soft `clear`', cache => cache.clear({ soft: true })]
    ])('%s waits for that holder', async (_, change) => {
      const { t, key } = await moveKey(13_610)
      const changed = watch(t, change(products(t, WRITER), key))
      await t.run('400ms')
      expect(changed.state).toBe('pending')
      t.resume(READER)
      await t.until(changed.promise, '1s')
      expect(products(t, READER).peek(key)).not.toBe('v1')
    })

    it('a holder that hangs delays a write by one lease at most, and the reads of others not at all', async () => {
      const { t, key } = await moveKey(13_611)
      expect(await t.until(products(t, WRITER).get(key), '50ms')).toBe('v1')
      await t.until(products(t, WRITER).set(key, 'v2'), READ_LEASE_MS_MAX)
    })
  }
)
