/**
 * A loader that reads from a real streaming replica of PostgreSQL. The test pauses the replica's replay, so that the lag
 * does not depend on the speed of the machine.
 *
 * @module-tag long
 */
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, expect, it, onTestFinished } from 'vitest'
import { type CacheEvents, type CacheOptions, createMesh } from '../../../lib/index.ts'
import { followPostgres, setupSql } from '../../../lib/integrations/postgres.ts'
import { until } from '../processes.ts'
import { POSTGRES_BIN, PostgresServer, WITHOUT_POSTGRES } from './postgres-server.ts'

let primary: PostgresServer
let replica: PostgresServer

beforeAll(async () => {
  if (POSTGRES_BIN === undefined) return
  primary = await PostgresServer.start()
  await primary.query(`CREATE TABLE products (id text PRIMARY KEY, price int); ${setupSql(['products'])}`)
  await primary.query("INSERT INTO products VALUES ('lamp', 1), ('desk', 1), ('vase', 1)")
  replica = await primary.startReplica()
})

beforeEach(({ skip }) => skip(POSTGRES_BIN === undefined, WITHOUT_POSTGRES))

afterAll(() => Promise.all([replica?.end(), primary?.end()]))

const load = async (id: string) => (await replica.query(`SELECT price FROM products WHERE id = '${id}'`))[0]

async function startShop(options: Pick<CacheOptions<unknown, string>, 'holdOff' | 'verify'>) {
  const mesh = await createMesh({ name: 'replica-shop', listen: false, log: false })
  onTestFinished(async () => void (await mesh.leave()))
  return { mesh, products: mesh.cache('products', { ...options, ttl: '1h', load }) }
}

/** Changes the price to 2, and runs `work` while the replica still has the price 1. */
async function whileLagging(id: string, work: () => Promise<void>): Promise<void> {
  await replica.query('SELECT pg_wal_replay_pause()')
  const isPaused = async () => (await replica.query('SELECT pg_get_wal_replay_pause_state() AS is'))[0]?.is === 'paused'
  await until('the replica has paused', isPaused)
  await primary.query(`UPDATE products SET price = 2 WHERE id = '${id}'`)
  await work()
  await replica.query('SELECT pg_wal_replay_resume()')
  await until('the replica has the new row', async () => (await load(id))?.price === 2)
}

it('without holdOff, the old row stays in the cache, and verify finds it', async () => {
  const { products } = await startShop({ verify: { rate: 100, grace: '100ms' } })
  const mismatches: CacheEvents['mismatch'][] = []
  products.on('mismatch', mismatch => void mismatches.push(mismatch))
  await whileLagging('lamp', async () => {
    await products.invalidate('lamp')
    expect(await products.get('lamp')).toEqual({ price: 1 })
  })
  await until('the mismatch is reported', async () => {
    for (let i = 0; i < 20; i++) expect(await products.get('lamp')).toEqual({ price: 1 })
    await sleep(10)
    return mismatches.length > 0
  })
  expect(mismatches[0]).toMatchObject({ key: 'lamp', paths: ['price'] })
})

it('with holdOff, the cache is as current as the replica', async () => {
  const { products } = await startShop({ holdOff: '10m' })
  await whileLagging('desk', async () => {
    await products.invalidate('desk')
    expect(await products.get('desk')).toEqual({ price: 1 })
  })
  expect(await products.get('desk')).toEqual({ price: 2 })
})

it('holdOff covers the changes that followPostgres reports', async () => {
  const { mesh, products } = await startShop({ holdOff: '10m' })
  const following = await followPostgres(mesh, { connect: () => new pg.Client(primary.url), tables: { products } })
  await whileLagging('vase', async () => {
    await following.caughtUp()
    expect(await products.get('vase')).toEqual({ price: 1 })
  })
  expect(await products.get('vase')).toEqual({ price: 2 })
  await following.stop()
})
