import * as orm0 from 'drizzle-orm'
import type { Cache } from 'drizzle-orm/cache/core'
import * as pg0 from 'drizzle-orm/pg-core'
import * as sqlite0 from 'drizzle-orm/sqlite-core'
import * as proxy0 from 'drizzle-orm/sqlite-proxy'
import * as orm1 from 'drizzle-orm1'
import * as pg1 from 'drizzle-orm1/pg-core'
import * as sqlite1 from 'drizzle-orm1/sqlite-core'
import * as proxy1 from 'drizzle-orm1/sqlite-proxy'
import initSqlJs from 'sql.js'
import { describe, expect, it } from 'vitest'
import type { Duration, Mesh } from '../../lib/index.ts'
import { type DrizzleOptions, drizzleCache } from '../../lib/integrations/drizzle.ts'
import { type Cluster, cluster } from '../../lib/testing.ts'

const { Database } = await initSqlJs()

type Query = (sql: string, parameters: unknown[]) => Promise<unknown[][]>

const DRIZZLE_0 = {
  version: '0.45',
  orm: orm0,
  pg: pg0,
  sqlite: sqlite0,
  connect(query: Query, cache: Cache) {
    const execute: proxy0.RemoteCallback = async (sql, parameters, method) => {
      const rows = await query(sql, parameters)
      return { rows: method === 'get' ? (rows[0] as unknown[]) : rows }
    }
    return proxy0.drizzle(execute, { cache })
  }
}

/** The tests write their queries alike for both versions, so this one borrows the types of the other. */
const DRIZZLE_1 = {
  version: '1.0',
  orm: orm1,
  pg: pg1,
  sqlite: sqlite1,
  connect(query: Query, cache: Cache) {
    const get = async (sql: string, parameters: unknown[]) => (await query(sql, parameters))[0]
    return proxy1.drizzle({ all: query, run: query, get }, { cache: cache as never })
  }
} as unknown as typeof DRIZZLE_0

interface Host {
  readonly mesh: Mesh
  readonly cache: Cache
  readonly db: proxy0.SqliteRemoteDatabase
}

/**
 * Two hosts with one database, and the statements that reach it. `beforeWrite` runs before each change. A select takes
 * the first of `delays`.
 */
async function twoHostsWith(
  connect: typeof DRIZZLE_0.connect,
  seed: number,
  options: Partial<DrizzleOptions> = {},
  beforeWrite = async () => {},
  meshOptions = (_index: number) => ({})
) {
  const t = cluster(2, { seed, options: meshOptions })
  await t.run('3s')
  const database = new Database()
  database.run('CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT)')
  database.run('CREATE TABLE orders (id INTEGER PRIMARY KEY, item TEXT)')
  database.run("INSERT INTO products (name) VALUES ('tea')")
  const sent: string[] = []
  const delays: Duration[] = []
  const query: Query = async (sql, parameters) => {
    const statement = sql.split(' ')[0] as string
    sent.push(statement)
    if (statement !== 'select') await beforeWrite()
    const rows = database.exec(sql, parameters)[0]?.values ?? []
    if (statement === 'select' && delays.length > 0) await t.sleep(delays.shift() as Duration)
    return rows
  }
  const [here, there] = t.meshes.map((mesh): Host => {
    const cache = drizzleCache(mesh, { ttl: 'forever', ...options })
    return { mesh, cache, db: connect(query, cache) }
  }) as [Host, Host]
  return { t, sent, delays, database, here, there }
}

/**
 * Runs a query of Drizzle, which begins when it is awaited. Drizzle hashes its text in another thread, and virtual time
 * runs far ahead meanwhile.
 */
function run<T>(t: Cluster, query: PromiseLike<T>): Promise<T> {
  return t.until(Promise.resolve(query), '1d')
}

describe.each([DRIZZLE_0, DRIZZLE_1])('drizzleCache with Drizzle $version', ({ orm, pg, sqlite, connect }) => {
  const { integer, sqliteTable, text } = sqlite
  const products = sqliteTable('products', { id: integer().primaryKey(), name: text() })
  const orders = sqliteTable('orders', { id: integer().primaryKey(), item: text() })
  const twoHosts = twoHostsWith.bind(undefined, connect)

  it('answers a query on all hosts with one result, until any host changes the table', { tags: ['long'] }, async () => {
    const { t, sent, here, there } = await twoHosts(10)
    const list = ({ db }: Host) => run(t, db.select().from(products).$withCache())
    expect(await list(here)).toEqual([{ id: 1, name: 'tea' }])
    await t.run('10ms')
    expect(await list(there)).toEqual([{ id: 1, name: 'tea' }])
    expect(sent).toEqual(['select'])

    await run(t, there.db.insert(products).values({ name: 'milk' }))
    expect((await list(here)).map(({ name }) => name)).toEqual(['tea', 'milk'])
    await run(t, here.db.update(products).set({ name: 'oat milk' }).where(orm.eq(products.id, 2)))
    expect((await list(there)).map(({ name }) => name)).toEqual(['tea', 'oat milk'])
    await run(t, there.db.delete(products))
    expect(await list(here)).toEqual([])
  })

  it('returns a single row as the database did, until its tag is invalidated', async () => {
    const { t, sent, here, there } = await twoHosts(25)
    const first = ({ db }: Host) => run(t, db.select().from(products).$withCache({ tag: 'first' }).get())
    await first(here)
    await t.run('10ms')
    expect(await first(there)).toEqual({ id: 1, name: 'tea' })
    expect(sent).toEqual(['select'])
    await run(t, there.db.$cache.invalidate({ tags: 'first' }))
    await first(here)
    expect(sent).toEqual(['select', 'select'])
  })

  it('reports no error if a query for a single row finds none', async () => {
    const errors: Error[] = []
    const { t, here } = await twoHosts(26, { onError: error => errors.push(error) })
    const first = () => run(t, here.db.select().from(orders).$withCache().get())
    expect([await first(), await first()]).toEqual([undefined, undefined])
    expect(errors).toEqual([])
  })

  it('keeps the results of other tables', async () => {
    const { t, sent, here, there } = await twoHosts(11)
    const list = () => run(t, here.db.select().from(orders).$withCache())
    await list()
    await run(t, there.db.insert(products).values({ name: 'milk' }))
    await list()
    expect(sent).toEqual(['select', 'insert'])
  })

  it('does not store what was read before the change was committed', async () => {
    let rowsBefore = 0
    const beforeWrite = async () => {
      // By then, both hosts have dropped their results.
      await t.sleep('100ms')
      rowsBefore = (await here.db.select().from(products).$withCache()).length
    }
    const { t, here, there } = await twoHosts(12, { commitWithin: '7d' }, beforeWrite)
    await run(t, there.db.insert(products).values({ name: 'milk' }))
    expect(rowsBefore).toBe(1)
    expect(await run(t, here.db.select().from(products).$withCache())).toHaveLength(2)
  })

  it('stores the result of a slow query, unless its table has changed since it began', async () => {
    const { t, sent, delays, here, there } = await twoHosts(23)
    // A tag needs no hash, so virtual time does not run ahead.
    const list = () => Promise.resolve(here.db.select().from(products).$withCache({ tag: 'menu' }))
    delays.push('10s', '20s')
    const old = list()
    await t.run('1s')
    await run(t, there.db.insert(products).values({ name: 'milk' }))
    await t.run('3s')
    const lists = await run(t, Promise.all([old, list()]))
    await t.run('1s')
    expect([...lists, await run(t, list())].map(rows => rows.length)).toEqual([1, 2, 2])
    expect(sent).toEqual(['select', 'insert', 'select'])
  })

  it('does not store a result in one region whose table has changed in another one meanwhile', async () => {
    const { t, delays, here, there } = await twoHosts(24, {}, undefined, index => ({ region: `region-${index}` }))
    const list = () => Promise.resolve(here.db.select().from(products).$withCache({ tag: 'menu' }))
    await t.run('10s')
    delays.push('20s')
    const old = list()
    await t.run('1s')
    await run(t, there.db.insert(products).values({ name: 'milk' }))
    expect(await run(t, old)).toHaveLength(1)
    await t.run('1s')
    expect(await run(t, list())).toHaveLength(2)
  })

  it('stores results again when the time for the commit is over', async () => {
    const { t, sent, here } = await twoHosts(13)
    const list = () => run(t, here.db.select().from(products).$withCache())
    await run(t, here.db.insert(products).values({ name: 'milk' }))
    await t.run('2s')
    await list()
    await list()
    expect(sent).toEqual(['insert', 'select'])
  })

  it("with the strategy 'all' caches every select that does not refuse it", async () => {
    const { t, sent, here } = await twoHosts(14, { strategy: 'all' })
    for (let i = 0; i < 3; i++) await run(t, here.db.select().from(products))
    expect(sent).toHaveLength(1)
    await run(t, here.db.select().from(products).$withCache(false))
    expect(sent).toHaveLength(2)
  })

  it('without it caches only queries that ask for it', async () => {
    const { t, sent, here } = await twoHosts(15)
    for (let i = 0; i < 3; i++) await run(t, here.db.select().from(products))
    expect(sent).toHaveLength(3)
  })

  it('keeps a result with a tag of its own until the tag is invalidated', async () => {
    const { t, here, there } = await twoHosts(16)
    const list = ({ db }: Host) => run(t, db.select().from(products).$withCache({ tag: 'menu', autoInvalidate: false }))
    await list(here)
    await run(t, there.db.insert(products).values({ name: 'milk' }))
    expect(await list(there)).toHaveLength(1)
    await run(t, there.db.$cache.invalidate({ tags: 'menu' }))
    expect(await list(here)).toHaveLength(2)
  })

  it.each([
    ['ex', () => 60],
    ['px', () => 60_000],
    ['exat', () => Date.now() / 1_000 + 60],
    ['pxat', () => Date.now() + 60_000]
  ])('keeps a result for the time that its query gives as %s', async (option, time) => {
    const { t, here, there } = await twoHosts(17, { jitter: 0 })
    await t.until(here.cache.put('query', [['tea']], [], false, { [option]: time() }))
    await t.run('55s')
    expect(await t.until(there.cache.get('query', [], false, false))).toEqual([['tea']])
    await t.run('6s')
    expect(await t.until(there.cache.get('query', [], false, false))).toBeUndefined()
  })

  it('drops results of tables that other programs have changed', async () => {
    const { t, database, here, there } = await twoHosts(18, { commitWithin: '1ms' })
    const list = () => run(t, here.db.select().from(products).$withCache())
    for (const [i, tables] of [products, 'products', [orders, products]].entries()) {
      expect(await list()).toHaveLength(i + 1)
      database.run("INSERT INTO products (name) VALUES ('milk')")
      expect(await list()).toHaveLength(i + 1)
      await run(t, there.db.$cache.invalidate({ tables }))
      await t.run('10ms')
      expect(await list()).toHaveLength(i + 2)
    }
  })

  it('knows a table in a schema of PostgreSQL by the name that its queries report', async () => {
    const { t, here, there } = await twoHosts(22)
    const table = pg.pgSchema('shop').table('orders', { item: pg.text() })
    await t.until(here.cache.put('query', [['tea']], ['shop.orders'], false))
    await t.until(there.cache.onMutate({ tables: table }))
    expect(await t.until(here.cache.get('query', ['shop.orders'], false, true))).toBeUndefined()
  })

  it('lets the database answer when the mesh cannot, and reports it', async () => {
    const errors: Error[] = []
    const { t, here, there } = await twoHosts(19, { onError: error => errors.push(error) })
    await t.until(here.mesh.leave())
    expect(await run(t, here.db.select().from(products).$withCache())).toHaveLength(1)
    expect(errors).toEqual([])
    await run(t, here.db.insert(products).values({ name: 'milk' }))
    expect(await run(t, there.db.select().from(products).$withCache())).toHaveLength(2)
    expect(errors.length).toBeGreaterThan(0)
  })

  it.each([
    ['throws', () => expect.unreachable('no logger')],
    ['rejects', () => Promise.reject(new Error('no logger'))]
  ])('fails no query if onError %s', async (_how, onError) => {
    const { t, here } = await twoHosts(20, { onError })
    await t.until(here.mesh.leave())
    await run(t, here.db.insert(products).values({ name: 'milk' }))
    expect(here.mesh.memberStats().warnings).toMatchObject([{ code: 'CACHEMESH_LISTENER' }])
  })

  it('warns once of many failures, if there is no onError', async () => {
    const { t, here } = await twoHosts(20)
    await t.until(here.mesh.leave())
    for (const name of ['milk', 'salt']) await run(t, here.db.insert(products).values({ name }))
    expect(here.mesh.memberStats().warnings).toMatchObject([{ code: 'CACHEMESH_FALLBACK' }])
  })

  it.each([
    ['pg', Object.assign(new (class Result {})(), { rows: [[1, 'tea']], parseRow: () => {} }), { rows: [[1, 'tea']] }],
    ['postgres', Object.assign(new (class Result extends Array {})(), { 0: [1, 'tea'], count: 1 }), [[1, 'tea']]],
    ['mysql2', [[[1, 'tea']], [Object.assign(new (class Column {})(), { columnType: 3 })]], [[[1, 'tea']], []]],
    ['libsql', [Object.defineProperty({ 0: 1, 1: 'tea', id: 1 }, 'length', { value: 2 })], [[1, 'tea']]],
    ['pg-proxy', { rows: [{ length: 2 }] }, { rows: [{ length: 2 }] }]
  ])('stores the rows in a result of %s', async (_driver, result, stored) => {
    const { t, here, there } = await twoHosts(20)
    await t.until(here.cache.put('query', result, ['products'], false))
    await t.run('10ms')
    expect(await t.until(there.cache.get('query', ['products'], false, true))).toEqual(stored)
  })

  it('refuses an unknown strategy', async () => {
    const { mesh } = (await twoHosts(21)).here
    expect(() => drizzleCache(mesh, { ttl: '1h', name: 'other', strategy: 'always' as 'all' })).toThrow(
      "Expected strategy to be 'explicit' or 'all', got always."
    )
  })
})

it('asks for a ttl if it gets no options', async () => {
  const t = cluster(1, { seed: 90 })
  await t.run('3s')
  expect(() => drizzleCache(t.meshes[0] as Mesh, undefined as never)).toThrow(/ttl/)
})
