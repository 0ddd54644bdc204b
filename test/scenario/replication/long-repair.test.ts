/** After a crash, writes that wait for all backups do not wait for a long first copy (replication.md P4). */
import { expect, it } from 'vitest'
import { encodeKey } from '../../../lib/base/codec/keys.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { NAMESPACE } from '../../support/copied.ts'
import { keysOfFirstPartitions } from '../../support/placed.ts'
import { mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

const PARTITIONS = 128
const PAGE = new Uint8Array(32 * 1024)
const CARTS = keysOfFirstPartitions('sim', NAMESPACE, 2_500, PARTITIONS).slice(2_000)
const [FIRST, SECOND] = [1, 2]

/** The members hold `pages` values of 32 KB, and member 0 crashes. Links carry 10 MB a second, and copies 1 MB. */
async function crashWith(seed: number, pages: number, backups = 1): Promise<Cluster> {
  const t = await withProducts(2 + backups, seed, { backups }, { options: { memory: '128mb', transferRate: '1mb' } })
  const keys = keysOfFirstPartitions('sim', NAMESPACE, pages, PARTITIONS)
  await t.until(products(t, FIRST).setMany(keys.map(key => [key, PAGE])))
  await t.run('1s')
  t.network.faults.bytesPerSecond = 10e6
  t.crash(0)
  return t
}

function writeCarts(t: Cluster): Promise<unknown> {
  return Promise.all(CARTS.map(key => products(t, FIRST).set(key, 'cart')))
}

const isRepaired = (t: Cluster): boolean =>
  [FIRST, SECOND].every(index => mesh(t, index).stats().partitionsWithoutBackup === 0)

async function cartsAfterSecondCrash(t: Cluster): Promise<unknown[]> {
  t.crash(FIRST)
  return t.until(products(t, SECOND).getMany(CARTS))
}

it('writes resolve long before the repair has ended, and survive a second crash after it', {
  tags: ['long']
}, async () => {
  const t = await crashWith(13_701, 2_000)
  await t.until(writeCarts(t), '700ms')
  await t.run('5s')
  expect(isRepaired(t)).toBe(false)
  await t.until(writeCarts(t), '100ms')
  await t.run('25s')
  expect(isRepaired(t)).toBe(true)
  expect(await cartsAfterSecondCrash(t)).toEqual(CARTS.map(() => 'cart'))
})

it('a write that asks for a number of backups waits for the copy, and survives a second crash at once', {
  tags: ['long']
}, async () => {
  const t = await crashWith(13_702, 2_000)
  await t.until(writeCarts(t), '700ms')
  await t.until(Promise.all(CARTS.map(key => products(t, FIRST).set(key, 'paid', { backupAcks: 1 }))))
  expect(await cartsAfterSecondCrash(t)).toEqual(CARTS.map(() => 'paid'))
})

it('with two backups, writes still wait for the one that has the older records', { tags: ['long'] }, async () => {
  const t = await crashWith(13_703, 2_000, 2)
  await t.until(writeCarts(t), '1s')
  expect(isRepaired(t)).toBe(false)
  expect(await cartsAfterSecondCrash(t)).toEqual(CARTS.map(() => 'cart'))
})

it('with little data, writes wait for their new backup even if it is blocked', async () => {
  const t = await crashWith(13_704, 50)
  await t.run('20ms')
  t.pause(SECOND)
  const written = watch(t, writeCarts(t))
  await t.run('500ms')
  t.resume(SECOND)
  await t.until(written.promise)
  expect(await cartsAfterSecondCrash(t)).toEqual(CARTS.map(() => 'cart'))
})

it('a bulk import into an empty mesh is no repair, so each confirmed write has a backup', {
  tags: ['long']
}, async () => {
  const t = await withProducts(3, 14_503, { near: false }, { options: { memory: '400mb' } })
  t.network.faults.bytesPerSecond = 60e6
  const stores = times(3, index => t.partsOf(index).store)
  const countCopiesAfterWrite = async (key: string): Promise<number> => {
    await products(t, 0).set(key, new Uint8Array(10_000))
    return stores.filter(store => store.stampOf(NAMESPACE, encodeKey(key, 'products')) > 0).length
  }
  const copies = await t.until(Promise.all(times(9_000, i => countCopiesAfterWrite(`k${i}`))))
  expect(new Set(copies)).toEqual(new Set([2]))
})
