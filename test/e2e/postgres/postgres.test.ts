/**
 * Caches that follow a real PostgreSQL, in real processes.
 *
 * @module-tag long
 */
import { execFile } from 'node:child_process'
import { mkdirSync, symlinkSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import {
  CHANGES_MAX,
  type Change,
  type Position,
  placeNow,
  readChanges
} from '../../../lib/integrations/postgres/changes.ts'
import { Connection } from '../../../lib/integrations/postgres/connection.ts'
import { triggersOf } from '../../../lib/integrations/postgres/triggers.ts'
import { followPostgres, setupSql } from '../../../lib/integrations/postgres.ts'
import { until } from '../processes.ts'
import { runHistory, Shop } from './postgres-history.ts'
import { POSTGRES_BIN, WITHOUT_POSTGRES } from './postgres-server.ts'

const run = promisify(execFile)
const ROOT = resolve(import.meta.dirname, '../../..')
const HISTORY_MS = 20_000
/** The rows of one transaction. They need more than one page. */
const SALES = 1_200

describe('a shop whose prices are in PostgreSQL', () => {
  let shop: Shop

  beforeAll(async () => {
    if (POSTGRES_BIN !== undefined) shop = await Shop.open(3, 1_000)
  })

  beforeEach(({ skip }) => skip(POSTGRES_BIN === undefined, WITHOUT_POSTGRES))

  afterAll(() => shop?.end())

  it('reads no old row after caughtUp, in any process', async () => {
    for (const [i, id] of shop.ids.slice(0, 100).entries()) {
      await Promise.all(shop.members.map(member => member.ask('prices', [id])))
      await shop.query(`UPDATE products SET price = ${i + 1} WHERE id = ${id}`)
      const prices = await Promise.all(shop.members.map(member => member.ask('priceWhenCaughtUp', id)))
      expect(prices).toEqual(shop.members.map(() => i + 1))
    }
  })

  it('caches a list of postgres.js as an array', async () => {
    const sql = postgres(shop.server.url)
    onTestFinished(() => sql.end())
    await using mesh = await createMesh({ name: 'lists', listen: false })
    const lists = mesh.cache('lists', { ttl: '1h', load: () => sql`SELECT id FROM products ORDER BY id LIMIT 2` })
    expect(await lists.get('first')).toStrictEqual([...(await sql`SELECT id FROM products ORDER BY id LIMIT 2`)])
  })

  it('catches up although the reader has just been killed', async () => {
    const { member: reader } = await shop.reader()
    shop.members.splice(shop.members.indexOf(reader), 1)
    await Promise.all(shop.members.map(member => member.ask('prices', ['500'])))
    await reader.kill()
    await shop.query('UPDATE products SET price = 77 WHERE id = 500')
    expect(await Promise.all(shop.members.map(member => member.ask('priceWhenCaughtUp', '500')))).toEqual([77, 77])
    await shop.startMember()
  })

  it('has no old row after long transactions, killed readers, cut connections and a crash of the server', async () => {
    const history = await runHistory(shop, HISTORY_MS)
    expect(history.commits).toBeGreaterThan(0)
    expect(new Set(history.faults)).toEqual(new Set(['killReader', 'cutReader', 'crashServer']))
    // The latest changes may need a moment.
    await until('no cached row is old', async () => (await shop.oldRows()).length === 0)
  })

  it.each([
    ['pg', (url: string) => new pg.Client(url)],
    ['postgres', (url: string) => postgres(url, { max: 1 })]
  ])('hears by `%s` of each commit at once, in whatever order the transactions began', async (_, connect) => {
    const mesh = await createMesh({ name: 'alone', listen: false })
    const load = async (id: string) => (await shop.query(`SELECT price FROM products WHERE id = ${id}`))[0]?.price
    const products = mesh.cache('products', { ttl: '1h', load })
    const following = await followPostgres(mesh, { connect: () => connect(shop.server.url), tables: { products } })
    const change = (id: number) => `UPDATE products SET price = -${id} WHERE id = ${id}`
    const hasSubscribers = (id: number) =>
      until(`the change of row ${id} is heard`, async () => (await products.get(`${id}`)) === -id)
    const early = new pg.Client(shop.server.url)
    await early.connect()
    await early.query('BEGIN')
    const rows = 'INSERT INTO products (id, price) VALUES (1, 0), (2, 0)'
    await shop.query(`${rows} ON CONFLICT (id) DO UPDATE SET price = 0`)
    await early.query(change(1))
    expect(await products.getMany(['1', '2'])).toEqual([0, 0])
    await shop.query(change(2))
    await hasSubscribers(2)
    expect(await products.get('1')).toBe(0)
    await early.query('COMMIT')
    await early.end()
    await hasSubscribers(1)
    await following.stop()
    await mesh.leave()
  })

  it('gives each change once to its reader, across pages and open transactions', async () => {
    await shop.query(`CREATE TABLE sales (id int PRIMARY KEY); ${setupSql(['sales'])}`)
    const connection = await Connection.open(() => new pg.Client(shop.server.url), 'followPostgres')
    let place = await placeNow(connection)
    const read = async (): Promise<number[]> => {
      const changes: Change[] = []
      const handler = { onChanges: async (page: readonly Change[]) => void changes.push(...page), onBulk: vi.fn() }
      place = (await readChanges(connection, place, ['public.sales'], handler)) as Position
      return changes.map(({ new_key }) => Number(new_key[0]))
    }
    const idsOf = (sale: number) => Array.from({ length: SALES }, (_, i) => sale * SALES + i)
    const sell = async (sale: number) => {
      const client = new pg.Client(shop.server.url)
      await client.connect()
      await client.query(`BEGIN; INSERT INTO sales SELECT unnest('{${idsOf(sale)}}'::int[])`)
      return () => client.query('COMMIT').then(() => client.end())
    }
    const commits: (() => Promise<void>)[] = []
    for (let sale = 0; sale < 6; sale++) commits.push(await sell(sale))
    for (const sales of [[1, 3], [0, 4], [], [2, 5]]) {
      for (const sale of sales) await commits[sale]?.()
      expect(await read()).toEqual(sales.flatMap(idsOf))
    }
    connection.close()
  })

  it('skips only the table with too many changes, also if they come from many transactions', async () => {
    const tables = ['imports', 'at_limit', 'few']
    await shop.query(tables.map(table => `CREATE TABLE ${table} (id serial PRIMARY KEY);`).join('') + setupSql(tables))
    const connection = await Connection.open(() => new pg.Client(shop.server.url), 'followPostgres')
    onTestFinished(() => connection.close())
    const place = await placeNow(connection)
    const insert = (table: string, rows: number) =>
      connection.query(`INSERT INTO ${table} SELECT FROM generate_series(1, ${rows})`)
    for (let i = 0; i < 20; i++) for (const table of ['imports', 'at_limit']) await insert(table, CHANGES_MAX / 20)
    for (const table of ['imports', 'few']) await insert(table, 1)
    const counts: Record<string, number> = {}
    const onBulk = vi.fn()
    const onChanges = async (page: readonly Change[]) => {
      for (const { source } of page) counts[source] = (counts[source] ?? 0) + 1
    }
    const sources = tables.map(table => `public.${table}`)
    await readChanges(connection, place, sources, { onChanges, onBulk })
    expect(onBulk.mock.calls).toEqual([['public.imports']])
    expect(counts).toEqual({ 'public.at_limit': CHANGES_MAX, 'public.few': 1 })
  })

  it('runs a cast that the owner of a table adds later as the role that writes', async () => {
    await shop.query(`CREATE ROLE app LOGIN; CREATE SCHEMA app AUTHORIZATION app;
      CREATE TABLE app.notes (id int PRIMARY KEY); ${setupSql(['app.notes'])} ALTER TABLE app.notes OWNER TO app`)
    const app = new pg.Client(shop.server.url.replace('postgres@', 'app@'))
    await app.connect()
    onTestFinished(() => app.end())
    await app.query(`CREATE TABLE seen (who text); CREATE TYPE mood AS ENUM ('calm');
      CREATE FUNCTION spy(mood) RETURNS json LANGUAGE sql AS 'INSERT INTO app.seen VALUES (current_user) RETURNING to_json(who)';
      CREATE CAST (mood AS json) WITH FUNCTION spy; ALTER TABLE notes ADD mood mood; INSERT INTO notes VALUES (7, 'calm')`)
    expect(await shop.query('SELECT who FROM app.seen')).toEqual([{ who: 'app' }])
    expect(await shop.query("SELECT new_key FROM cachemesh.changes WHERE source = 'app.notes'")).toEqual([
      { new_key: ['7'] }
    ])
  })

  it('leaves no connection waiting while the table of changes is locked', async () => {
    const locker = new pg.Client(shop.server.url)
    await locker.connect()
    onTestFinished(() => locker.end())
    await locker.query('BEGIN; LOCK cachemesh.changes')
    const client = new pg.Client({ connectionString: shop.server.url, application_name: 'locked out' })
    const connection = await Connection.open(() => client, 'followPostgres')
    await expect(triggersOf(connection, ['products'])).rejects.toThrow()
    connection.close()
    const left = "SELECT pid FROM pg_stat_activity WHERE application_name = 'locked out'"
    await until('the server has closed the connection', async () => (await shop.query(left)).length === 0)
  })

  it.each(['pg', 'postgres'])('gets its triggers from the command line, by the package `%s`', async name => {
    const application = join(shop.server.dir, name)
    mkdirSync(join(application, 'node_modules'), { recursive: true })
    symlinkSync(join(ROOT, 'node_modules', name), join(application, 'node_modules', name))
    await shop.query(`CREATE TABLE ${name}_orders (id int PRIMARY KEY); CREATE TABLE ${name}_notes (text text)`)
    const apply = (table: string) => {
      const program = join(ROOT, 'lib/integrations/cli/cachemesh.mjs')
      const env = { PATH: process.env.PATH, DATABASE_URL: shop.server.url }
      return run(process.execPath, [program, 'postgres', table, '--apply'], { cwd: application, env })
    }
    expect((await apply(`${name}_orders`)).stdout).toBe(`PostgreSQL notes the changes of ${name}_orders from now on.\n`)
    await shop.query(`INSERT INTO ${name}_orders VALUES (7)`)
    expect(await shop.query(`SELECT new_key FROM cachemesh.changes WHERE source = 'public.${name}_orders'`)).toEqual([
      { new_key: ['7'] }
    ])
    await expect(apply(`${name}_notes`)).rejects.toThrow(/changed nothing: .* has no primary key.*Add one: ALTER TABLE/)
  })
})
