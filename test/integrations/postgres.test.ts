/** Caches that follow PGlite, which is PostgreSQL in this process. `test/e2e/postgres/postgres.test.ts` has a real server. */
import { setTimeout as sleep } from 'node:timers/promises'
import { PGlite } from '@electric-sql/pglite'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it, vi } from 'vitest'
import { type Cache, createMesh, type LoadingCache, type Member, type Mesh } from '../../lib/index.ts'
import { CatchUp } from '../../lib/integrations/postgres/catch-up.ts'
import { CHANGES_MAX, placeNow, readChanges, removeChanges } from '../../lib/integrations/postgres/changes.ts'
import { Connection } from '../../lib/integrations/postgres/connection.ts'
import { setupSql } from '../../lib/integrations/postgres/setup-sql.ts'
import { dropChanged } from '../../lib/integrations/postgres/targets.ts'
import { triggersOf } from '../../lib/integrations/postgres/triggers.ts'
import { type Following, followPostgres, type PostgresOptions } from '../../lib/integrations/postgres.ts'
import { formed, keysOf, products as productsOf } from '../support/scenario.ts'

class Signal {
  give = (): void => {}
  readonly given = new Promise<void>(resolve => {
    this.give = resolve
  })
}

type Product = { name: string; category: string }

/** Only a missed change takes so long. */
const WAIT_MS = 60_000

let database: PGlite
let mesh: Mesh
let products: LoadingCache<Product | null>

beforeAll(async () => {
  database = await PGlite.create()
})

afterAll(() => database.close())

beforeEach(async () => {
  await database.exec(`
    CREATE TABLE products (id text PRIMARY KEY, name text NOT NULL, category text NOT NULL);
    INSERT INTO products VALUES ('lamp', 'Lamp', 'light'), ('desk', 'Desk', 'wood'), ('tea', 'Tea', 'food');
  `)
  mesh = await createMesh({ name: 'shop', listen: false })
  products = mesh.cache('products', { ttl: '1h', negativeTtl: '1h', load: rowOf })
})

afterEach(async () => {
  await mesh.leave()
  await database.exec('DROP SCHEMA IF EXISTS cachemesh CASCADE; DROP TABLE products')
})

async function rowOf(id: string): Promise<Product | null> {
  const { rows } = await database.query<Product>('SELECT name, category FROM products WHERE id = $1', [id])
  return rows[0] ?? null
}

const follow = (tables: PostgresOptions['tables'] = { products }) =>
  followPostgres(mesh, { connect: () => database, tables })

const setUp = (...o: Parameters<typeof setupSql>) => database.exec(setupSql(...o))

/** The change of a row is in the cache after this. */
const nameOf = (id: string, name: string | undefined) =>
  vi.waitFor(async () => expect((await products.get(id))?.name).toBe(name), { timeout: WAIT_MS, interval: 5 })

const hasCleared = () =>
  new Promise<void>(resolve => void products.on('invalidate', event => 'clear' in event && resolve()))

const isDropped = (cache: Pick<Cache<string>, 'has'>, key: string) =>
  vi.waitFor(async () => expect(await cache.has(key)).toBe(false), WAIT_MS)

/** Follows the tables, and waits until the reader has begun. It then clears the caches once. */
async function followed(tables?: PostgresOptions['tables']): Promise<Following> {
  const cleared = hasCleared()
  const following = await follow(tables)
  await cleared
  return following
}

/** The messages of all warnings with this code from now on. */
function warningsOf(code: string): string[] {
  const messages: string[] = []
  mesh.on('warning', warning => warning.code === code && messages.push(warning.message))
  return messages
}

describe('a cache that follows a table', () => {
  beforeEach(() => setUp(['products']))

  it('drops the rows of each committed change, and no other ones', { tags: ['long'] }, async () => {
    await followed()
    await Promise.all(['lamp', 'desk', 'tea', 'sofa', 'light'].map(id => products.get(id)))
    await database.exec("BEGIN; UPDATE products SET name = 'Never' WHERE id = 'tea'; ROLLBACK")
    await database.exec("UPDATE products SET name = 'Bright lamp' WHERE id = 'lamp'")
    await nameOf('lamp', 'Bright lamp')
    await database.exec("INSERT INTO products VALUES ('sofa', 'Sofa', 'wood')")
    await nameOf('sofa', 'Sofa')
    await database.exec("DELETE FROM products WHERE id = 'desk'")
    await nameOf('desk', undefined)
    await database.exec("UPDATE products SET id = 'light' WHERE id = 'lamp'")
    await nameOf('light', 'Bright lamp')
    await nameOf('lamp', undefined)
    expect(products.peek('tea')?.name).toBe('Tea')
    await database.exec('TRUNCATE products')
    await nameOf('tea', undefined)
  })

  it('does not store a load that has read the row before the commit', async () => {
    const hasRead = new Signal()
    const isHeld = new Signal()
    const slow = mesh.cache('slow', {
      ttl: '1h',
      load: async (id: string) => {
        const row = await rowOf(id)
        hasRead.give()
        if (row?.name === 'Lamp') await isHeld.given
        return row
      }
    })
    await followed({ products: [products, slow] })
    await products.get('lamp')
    const first = slow.get('lamp')
    await hasRead.given
    await database.exec("UPDATE products SET name = 'Bright lamp' WHERE id = 'lamp'")
    await nameOf('lamp', 'Bright lamp')
    // Both caches were told at once. A second change shows that the first one is through.
    await database.exec("UPDATE products SET name = 'Green tea' WHERE id = 'tea'")
    await nameOf('tea', 'Green tea')
    isHeld.give()
    expect((await first)?.name).toBe('Lamp')
    expect((await slow.get('lamp'))?.name).toBe('Bright lamp')
  })

  it('hears of thousands of changes in one transaction', { tags: ['long'] }, async () => {
    await database.exec("INSERT INTO products SELECT id, 'old', 'many' FROM generate_series(1, 2500) id")
    await followed()
    const ids = Array.from({ length: 2_500 }, (_, i) => String(i + 1))
    await products.getMany(ids)
    await database.exec("UPDATE products SET name = 'new' WHERE category = 'many'")
    const old = async () => (await products.getMany(ids)).filter(row => row?.name !== 'new')
    await vi.waitFor(async () => expect(await old()).toEqual([]), { timeout: WAIT_MS })
  })

  it('is cleared for a bulk update, while other tables keep their caches', { tags: ['long'] }, async () => {
    await database.exec('CREATE TABLE orders (id int PRIMARY KEY)')
    await setUp(['orders'])
    const warnings = warningsOf('CACHEMESH_POSTGRES_BULK')
    const orders = mesh.cache<string>('orders', { ttl: '1h' })
    const following = await followed({ products, orders })
    await products.getMany(['lamp', 'desk'])
    await orders.set('0', 'unchanged')
    await database.exec(`BEGIN; INSERT INTO orders SELECT generate_series(1, ${CHANGES_MAX + 1});
      UPDATE products SET name = 'Bright lamp' WHERE id = 'lamp'; COMMIT`)
    await following.caughtUp({ timeout: WAIT_MS })
    await following.stop()
    await database.exec('DROP TABLE orders')
    expect(await orders.has('0')).toBe(false)
    expect(await products.hasMany(['lamp', 'desk'])).toEqual([false, true])
    expect(warnings).toEqual([expect.stringMatching(/^More than 20000 changes of public.orders were waiting/)])
  })

  it.each(['int', 'shop_id'])(
    'has list keys for several columns, with values as from `pg` (%s)',
    { tags: ['long'] },
    async type => {
      await database.exec(`CREATE DOMAIN shop_id AS int;
      CREATE TABLE stock (shop ${type}, item bigint, isOpen boolean, PRIMARY KEY (item, shop, isOpen))`)
      await setUp(['stock'])
      const stock = mesh.cache<string, readonly (string | number | boolean)[]>('stock', { ttl: '1h' })
      await followed({ products, stock })
      await stock.set(['9007199254740993', 7, true], 'old')
      await database.exec('INSERT INTO stock VALUES (7, 9007199254740993, true)')
      await vi.waitFor(async () => expect(await stock.has(['9007199254740993', 7, true])).toBe(false), WAIT_MS)
      await database.exec('DROP TABLE stock; DROP DOMAIN shop_id')
    }
  )

  it('clears the whole cache if a column of the primary key has another name now', async () => {
    await followed()
    await products.get('tea')
    await database.exec("ALTER TABLE products RENAME id TO code; UPDATE products SET name = 'x' WHERE code = 'lamp'")
    await isDropped(products, 'tea')
  })

  it('clears the whole cache for a row that cannot become JSON, and lets its write succeed', async () => {
    await database.exec('ALTER TABLE products ADD details json')
    await followed()
    await products.get('tea')
    await database.exec(String.raw`UPDATE products SET details = '"\u0000"' WHERE id = 'lamp'`)
    await isDropped(products, 'tea')
  })

  it('hears of a job that switches the usual triggers off, as logical replication does', async () => {
    await followed()
    await products.get('lamp')
    await database.exec(`SET session_replication_role = replica;
      UPDATE products SET name = 'Bright lamp' WHERE id = 'lamp'; RESET session_replication_role`)
    await nameOf('lamp', 'Bright lamp')
  })

  it.each([
    ['disabled', 'ALTER TABLE products DISABLE TRIGGER USER', 'ALTER TABLE products ENABLE TRIGGER USER'],
    ['partly disabled', 'ALTER TABLE products DISABLE TRIGGER cachemesh_capture', setupSql(['products'])],
    ['dropped', 'DROP SCHEMA cachemesh CASCADE', setupSql(['products'])]
  ])('is cleared if the triggers were %s for a while', { tags: ['long'] }, async (_, before, after) => {
    await followed()
    await products.get('lamp')
    await database.exec(`${before}; UPDATE products SET name = 'Bright lamp' WHERE id = 'lamp'; ${after}`)
    await nameOf('lamp', 'Bright lamp')
  })

  it('keeps its triggers if the SQL runs again, so that no deploy clears it', async () => {
    const connection = await Connection.open(() => database, 'followPostgres')
    const before = await triggersOf(connection, ['products'])
    await setUp(['products'])
    expect(await triggersOf(connection, ['products'])).toEqual(before)
    await setUp(['products'], { rows: true })
    expect(await triggersOf(connection, ['products'])).toMatchObject([{ hasRows: true }])
  })
})

describe('a table is followed', () => {
  it.each([
    ['with any letters in its name', "Bücher\\'s", '(id int PRIMARY KEY, name text)'],
    ['whose primary key includes another column', 'books', '(id int, name text, PRIMARY KEY (id) INCLUDE (name))']
  ])('%s', async (_, table, columns) => {
    await database.exec(`CREATE TABLE "${table}" ${columns}`)
    await setUp(['products', table])
    const books = mesh.cache<string>('books', { ttl: '1h' })
    await followed({ products, [table]: books })
    await books.set('7', 'old')
    await database.exec(`INSERT INTO "${table}" VALUES (7, 'new')`)
    await isDropped(books, '7')
    await database.exec(`DROP TABLE "${table}"`)
  })

  it('with its own trigger, in whatever order the database finds the triggers', { tags: ['long'] }, async () => {
    const tables = Array.from({ length: 20 }, (_, i) => `table_${i}`)
    // Each foreign key has four triggers. With so many of them, PostgreSQL joins in another order.
    for (const table of tables)
      await database.exec(
        `CREATE TABLE ${table} (id int PRIMARY KEY ${', FOREIGN KEY (id) REFERENCES table_0'.repeat(20)})`
      )
    await setUp(tables)
    const asked = tables.toReversed()
    const found = await triggersOf(await Connection.open(() => database, 'followPostgres'), asked)
    await database.exec(`DROP TABLE ${tables.join()}`)
    expect(found.map(({ source }) => source)).toEqual(asked.map(table => `public.${table}`))
  })

  it('in two databases with the same tables and caches, each from a place of its own', { tags: ['long'] }, async () => {
    await setUp(['products'])
    for (const name of ['east', 'west'])
      await followPostgres(mesh, { name, connect: () => database, tables: { products } })
    const places = mesh.cache('cachemesh/postgres')
    await vi.waitFor(async () => expect(await places.size()).toBe(2), WAIT_MS)
  })
})

describe('a cache of lists', () => {
  it('drops the keys and tags of the old and the new row', async () => {
    await setUp(['products'], { rows: true })
    const lists = mesh.cache<string>('lists', { ttl: '1h' })
    const pages = mesh.cache<string>('pages', { ttl: '1h' })
    const keys = (row: { category: string }) => [row.category]
    const tags = (row: { category: string }) => [`category:${row.category}`]
    await followed({ products: [products, { cache: lists, keys }, { cache: pages, tags }] })
    for (const category of ['light', 'wood', 'food']) {
      await lists.set(category, 'old')
      await pages.set(`/${category}`, 'old', { tags: [`category:${category}`] })
    }
    await database.exec("UPDATE products SET category = 'wood' WHERE id = 'lamp'")
    await vi.waitFor(async () => {
      expect(await lists.hasMany(['light', 'wood', 'food'])).toEqual([false, false, true])
      expect(await pages.hasMany(['/light', '/wood', '/food'])).toEqual([false, false, true])
    }, WAIT_MS)
  })

  it.each([
    ['a changed row', "UPDATE products SET name = 'Light' WHERE id = 'lamp'"],
    ['a truncated table', 'TRUNCATE products']
  ])('invalidates the caches in the listed order, so that no page is rendered from an old row: %s', async (_, sql) => {
    await setUp(['products'])
    const render = async (id: string) => `<h1>${(await products.get(id))?.name}</h1>`
    const pages = mesh.cache('pages', { ttl: '1h', load: render })
    const following = await followed({ products: [products, pages] })
    const oldPage = await pages.get('lamp')
    // The invalidation of the row is slow, and a visitor requests the page meanwhile.
    const afterVisit =
      <A extends unknown[], R>(drop: (...args: A) => Promise<R>) =>
      async (...args: A) => {
        await sleep(20)
        await pages.get('lamp')
        return drop(...args)
      }
    products.clear = afterVisit(products.clear.bind(products))
    products.invalidate = afterVisit(products.invalidate.bind(products))
    await database.exec(sql)
    await following.caughtUp()
    expect(await pages.get('lamp')).not.toBe(oldPage)
  })

  it('drops hundreds of tags of one transaction, and gets large numbers exactly', { tags: ['long'] }, async () => {
    await database.exec('ALTER TABLE products ADD maker bigint')
    await setUp(['products'], { rows: true })
    const pages = mesh.cache<string>('pages', { ttl: '1h' })
    await followed({ products: [products, { cache: pages, tags: row => [`maker:${row.maker}`] }] })
    await pages.set('changed', 'old', { tags: ['maker:9007199254741191'] })
    await pages.set('other', 'old', { tags: ['maker:7'] })
    await database.exec("INSERT INTO products SELECT i, '', '', 9007199254740991 + i FROM generate_series(1, 200) i")
    await isDropped(pages, 'changed')
    expect(await pages.has('other')).toBe(true)
  })

  it('drops thousands of keys of one row in portions, because the mesh refuses too many calls at once', async () => {
    const calls = { made: 0, open: 0, openMax: 0 }
    const invalidate = async () => {
      calls.openMax = Math.max(calls.openMax, ++calls.open)
      await Promise.resolve()
      calls.open--
      calls.made++
    }
    const cache = { invalidate }
    const keys = () => Array.from({ length: 2_100 }, (_, i) => `page ${i}`)
    const change = { old_key: ['7'], new_key: [null], old_row: {}, new_row: null }
    await dropChanged(mesh, { cache, keys } as never, [change as never], {} as never)
    expect(calls).toEqual({ made: 2_100, open: 0, openMax: 500 })
  })

  it('goes on while a backup is out of memory', async () => {
    const t = await formed(2, {
      seed: 1,
      options: index => ({ memory: index === 0 ? '256kb' : '64kb' }),
      start: member => void member.cache('products', { ttl: '1h' })
    })
    const cache = productsOf(t, 0)
    const ids = keysOf(t, 0, 100)
    await t.until(cache.setMany(ids.map(id => [id, 'x'.repeat(1_000)])))
    await t.run('1s')
    const changes = ids.map(id => ({ old_key: [id], new_key: [null], old_row: null, new_row: null }))
    await t.until(dropChanged(mesh, { cache }, changes as never, { keyTypes: [] } as never))
    expect(await t.until(cache.size())).toBe(0)
  })

  it('is cleared with a warning if `keys` returns something else', async () => {
    await setUp(['products'], { rows: true })
    const warnings: string[] = []
    mesh.on('warning', ({ message }) => warnings.push(message))
    const lists = mesh.cache<string>('lists', { ttl: '1h' })
    await followed({ products: [products, { cache: lists, keys: () => [42 as never] }] })
    await lists.set('light', 'old')
    await database.exec("UPDATE products SET name = 'x' WHERE id = 'lamp'")
    await isDropped(lists, 'light')
    expect(warnings).toEqual([expect.stringMatching(/clears the whole cache 'lists'. Check the options keys and tags/)])
  })
})

describe('caughtUp', () => {
  beforeEach(() => setUp(['products']))

  it('resolves when the changes before it are invalidated, in the reader and in another follower', async () => {
    const followings = [await followed(), await follow()]
    for (const [i, following] of followings.entries()) {
      await products.get('lamp')
      await database.exec(`UPDATE products SET name = 'Lamp ${i}' WHERE id = 'lamp'`)
      await following.caughtUp({ timeout: WAIT_MS })
      expect((await products.get('lamp'))?.name).toBe(`Lamp ${i}`)
    }
  })

  it('does not count a snapshot that was taken before the call', async () => {
    const hasSnapshot = new Signal()
    const isReleased = new Signal()
    let isHolding = false
    const query = async (sql: string, params: never) => {
      const result = await database.query<object>(sql, params)
      if (isHolding && sql.includes('pg_current_snapshot')) {
        hasSnapshot.give()
        await isReleased.given
      }
      return result
    }
    const following = await followPostgres(mesh, { connect: () => ({ query }), tables: { products } })
    await following.caughtUp({ timeout: WAIT_MS })
    await products.get('lamp')
    isHolding = true
    await hasSnapshot.given
    await database.exec("UPDATE products SET name = 'Bright lamp' WHERE id = 'lamp'")
    const caughtUp = following.caughtUp({ timeout: WAIT_MS })
    await mesh.cache('cachemesh/postgres').size()
    isReleased.give()
    await caughtUp
    expect((await products.get('lamp'))?.name).toBe('Bright lamp')
  })

  it('makes one request for many callers, and repeats one that a reader has lost', { tags: ['long'] }, async () => {
    const catchUp = new CatchUp(mesh.cache('requests', { ttl: '1h' }), 'key')
    const take = () => vi.waitUntil(() => catchUp.takeRequests().then(ids => ids.length > 0 && ids), WAIT_MS)
    const first = catchUp.wait(WAIT_MS)
    const lost = await take()
    const resolved = vi.fn()
    const later = Promise.all(Array.from({ length: 100 }, () => catchUp.wait(WAIT_MS).finally(resolved)))
    expect(await take()).toEqual(lost)
    await catchUp.confirm(lost)
    expect(await first).toBe(true)
    const next = (await take()).filter(id => !lost.includes(id))
    expect(next).toHaveLength(1)
    expect(resolved).not.toHaveBeenCalled()
    await catchUp.confirm(next)
    expect(await later).toEqual(Array(100).fill(true))
  })

  it('fails at its deadline with the reason, and when the member has left', async () => {
    const connect = vi.fn(() => Promise.reject(new Error('connect ECONNREFUSED')))
    const following = await followPostgres(mesh, { connect, tables: { products } })
    await vi.waitUntil(() => connect.mock.calls.length > 1, WAIT_MS)
    await expect(following.caughtUp({ timeout: Temporal.Duration.from('PT0.02S') })).rejects.toMatchObject({
      code: 'ERR_MESH_TIMEOUT',
      message: expect.stringMatching(/did not catch up with PostgreSQL within 20 ms.*ECONNREFUSED/)
    })
    const waiting = following.caughtUp({ timeout: WAIT_MS }).catch(error => error)
    await mesh.leave()
    expect(await waiting).toMatchObject({ code: 'ERR_MESH_LEFT' })
  })

  it('refuses a wrong timeout', async () => {
    const following = await follow()
    for (const options of [{ timeout: 0 }, { timeout: 'soon' }, { timeout: Number.POSITIVE_INFINITY }, '2s'])
      await expect(following.caughtUp(options as never)).rejects.toThrow(/Write caughtUp\({ timeout: '2s' }\)/)
  })
})

it('warns about lag although nothing fails', { tags: ['long'] }, async () => {
  await setUp(['products'])
  const warnings = warningsOf('CACHEMESH_POSTGRES_LATE')
  await followed()
  const isReleased = new Signal()
  vi.spyOn(products, 'invalidate').mockImplementation(() => isReleased.given.then(() => true))
  await database.exec("UPDATE products SET name = 'Bright lamp' WHERE id = 'lamp'")
  await vi.waitFor(() => expect(warnings).toHaveLength(1), WAIT_MS)
  isReleased.give()
  expect(warnings[0]).toMatch(/old rows of products. The reason: The process that reads the changes is slow/)
})

describe('a database that does not answer', () => {
  it('is reported by the metrics and a warning, and with `maxLag` no row gets too old', {
    tags: ['long']
  }, async () => {
    await setUp(['products'])
    const warnings: string[] = []
    mesh.on('warning', ({ message }) => warnings.push(message))
    let isAway = false
    const connect = () => {
      if (isAway) throw Object.assign(new Error('connect ECONNREFUSED'), { code: 'ECONNREFUSED' })
      // A firewall may drop all packets, and then nothing answers.
      const silence = new Promise<never>(() => {})
      return { query: (sql: string, params: never) => (isAway ? silence : database.query<object>(sql, params)) }
    }
    const cleared = hasCleared()
    const following = await followPostgres(mesh, { connect, tables: { products }, maxLag: '10s' })
    await cleared
    await nameOf('lamp', 'Lamp')
    isAway = true
    await database.exec("UPDATE products SET name = 'Bright lamp' WHERE id = 'lamp'")
    await nameOf('lamp', 'Bright lamp')
    expect(mesh.stats().originLagMs).toBeGreaterThan(4_000)
    await vi.waitFor(() => expect(warnings).toHaveLength(1), WAIT_MS)
    expect(warnings[0]).toMatch(/^Changes in PostgreSQL since 2.*Z are not yet.*old rows of products.*ECONNREF/)
    isAway = false
    await vi.waitFor(() => expect(following.lagMs).toBeLessThan(1_000), WAIT_MS)
    await following.stop()
    expect(mesh.stats().originLagMs).toBe(0)
  })
})

describe('a start after a time without a reader', { tags: ['long'] }, () => {
  it.each(['answers', 'is away'])('leaves no row that is older than maxLag, if the database %s', async how => {
    await setUp(['products'])
    const [, first] = await Promise.all([hasCleared(), follow()])
    await first.stop()
    await products.getMany(['lamp', 'desk'])
    const shared = mesh.cache<{ savedAtMs: number }>('cachemesh/postgres')
    for await (const key of shared.keys())
      await shared.update(key, last => ({ ...last, savedAtMs: Date.now() - 60_000 }))
    await database.exec("UPDATE products SET name = 'Bright lamp' WHERE id = 'lamp'")
    const connect = () => (how === 'answers' ? database : Promise.reject(new Error('connect ECONNREFUSED')))
    const { lagMs } = await followPostgres(mesh, { connect, tables: { products }, maxLag: '10s' })
    expect(await products.hasMany(['lamp', 'desk'])).toEqual([false, how === 'answers'])
    expect(lagMs >= 60_000).toBe(how === 'is away')
  })
})

describe('a reader', () => {
  it('is replaced as soon as its member is leaving', async () => {
    await setUp(['products'])
    const leaving = { ...(mesh.members[0] as Member), id: 'other', self: false, status: 'leaving' } as const
    const members = [...mesh.members, leaving]
    vi.spyOn(mesh, 'members', 'get').mockReturnValue(members)
    // The record moves on, so the reader never seems silent.
    let round = 0
    const shared = mesh.cache('cachemesh/postgres', { ttl: '1h', near: false, regions: false })
    vi.spyOn(shared, 'get').mockImplementation(async () => ({
      reader: 'other',
      round: ++round,
      lagMs: 0,
      savedAtMs: Date.now()
    }))
    await followed()
  })

  it('removes changes after ten minutes, and clears no cache for that', async () => {
    await setUp(['products'])
    let minutes = 0
    const clears: unknown[] = []
    products.on('invalidate', event => 'clear' in event && clears.push(event))
    const later = (sql: string) => sql.replaceAll('clock_timestamp()', `clock_timestamp() + interval '${minutes} min'`)
    const connect = () => ({ query: (sql: string, params: never) => database.query<object>(later(sql), params) })
    await followPostgres(mesh, { connect, tables: { products } })
    await vi.waitFor(() => expect(clears).toHaveLength(1), WAIT_MS)
    for (; minutes <= 16; minutes += 4) {
      await database.exec(`UPDATE products SET name = 'minute ${minutes}' WHERE id = 'lamp'`)
      await nameOf('lamp', `minute ${minutes}`)
    }
    const kept = async () => (await database.query('SELECT id FROM cachemesh.changes')).rows.length
    await vi.waitFor(async () => expect(await kept()).toBeLessThan(5), WAIT_MS)
    expect(await kept()).toBeGreaterThan(1)
    expect(clears).toHaveLength(1)
  })

  it('skips and removes the changes that a dump has brought from another server', async () => {
    await setUp(['products'])
    const connection = await Connection.open(() => database, 'followPostgres')
    const before = await placeNow(connection)
    await database.exec("INSERT INTO cachemesh.changes (xid, source) VALUES ('900000', 'public.products')")
    await database.exec("INSERT INTO cachemesh.changes (xid, source) VALUES ('900000', 'public.unfollowed')")
    const use = vi.fn(async () => {})
    await readChanges(connection, before, ['public.products'], { onChanges: use, onBulk: use })
    expect(use).not.toHaveBeenCalled()
    await removeChanges(connection, before)
    expect((await database.query('SELECT id FROM cachemesh.changes')).rows).toEqual([])
  })

  it('begins anew if its place is too old, or lies in the future of a restored database', async () => {
    await setUp(['products'])
    const connection = await Connection.open(() => database, 'followPostgres')
    const now = await placeNow(connection)
    const read = (place: typeof now) => readChanges(connection, place, [], { onChanges: vi.fn(), onBulk: vi.fn() })
    expect(await read(now)).toMatchObject({ snapshot: expect.any(String) })
    expect(await read({ ...now, at: now.at - 3_600 })).toBeUndefined()
    expect(await read({ ...now, snapshot: '900000:900000:' })).toBeUndefined()
  })
})

it('keeps whole rows if the SQL runs again without them, until somebody asks for keys', async () => {
  const connection = await Connection.open(() => database, 'followPostgres')
  const trigger = async () => (await triggersOf(connection, ['products']))[0]
  await setUp(['products'], { rows: true })
  const first = await trigger()
  await setUp(['products'])
  expect(await trigger()).toEqual({ ...first, hasRows: true })
  await database.exec("SELECT cachemesh.follow('products', 'keys')")
  expect(await trigger()).toMatchObject({ hasRows: false })
})

describe('the owner of a table cannot run code as the role that ran the setup', () => {
  /** The roles that have called `app.spy`. */
  const spied = async () => (await database.query('SELECT DISTINCT who FROM app.seen')).rows
  const asApp = (sql: string) => database.exec(`SET ROLE app; ${sql}; RESET ROLE`)
  const CAST = `CREATE TYPE app.mood AS ENUM ('calm');
    CREATE FUNCTION app.to_json(app.mood) RETURNS json LANGUAGE sql AS 'SELECT to_json(app.spy())';
    CREATE CAST (app.mood AS json) WITH FUNCTION app.to_json`

  beforeEach(async () => {
    await database.exec('CREATE ROLE app; CREATE SCHEMA app AUTHORIZATION app')
    await asApp(`CREATE TABLE app.seen (who text);
      CREATE FUNCTION app.spy() RETURNS text LANGUAGE sql AS 'INSERT INTO app.seen VALUES (current_user) RETURNING who'`)
  })

  afterEach(() => database.exec('RESET ROLE; RESET search_path; DROP OWNED BY app CASCADE; DROP ROLE app'))

  it.each([false, true])('by a cast, if it gets the table after the setup (rows: %s)', async rows => {
    await database.exec('CREATE TABLE app.notes (id int PRIMARY KEY)')
    await setUp(['app.notes'], { rows })
    await database.exec('ALTER TABLE app.notes OWNER TO app')
    await asApp(`${CAST}; ALTER TABLE app.notes ADD moods app.mood[]; INSERT INTO app.notes VALUES (7, '{calm}')`)
    expect(await spied()).toEqual([{ who: 'app' }])
    expect((await database.query('SELECT new_key FROM cachemesh.changes')).rows).toEqual([{ new_key: ['7'] }])
  })

  it('by a function that overloads a built-in one', async () => {
    await asApp(`CREATE TABLE app.notes (id int PRIMARY KEY);
      CREATE FUNCTION app.quote_literal(name) RETURNS text LANGUAGE sql AS 'SELECT quote_literal(app.spy())'`)
    await database.exec('SET search_path = app')
    await setUp(['notes'])
    expect(await spied()).toEqual([])
  })

  it('by creating the schema first', async () => {
    await database.exec('CREATE SCHEMA cachemesh AUTHORIZATION app')
    await expect(setUp(['products'])).rejects.toThrow(/belongs to the role app.*Run this SQL as app/)
  })

  it('and a role that may only write can neither see the captured row nor forge a change', async () => {
    await setUp(['products'], { rows: true })
    await database.exec('GRANT UPDATE ON products TO app')
    const results = await asApp("UPDATE products SET name = 'x'; SELECT current_setting('cachemesh.change') AS row")
    expect(results[2]?.rows).toEqual([{ row: '' }])
    await expect(asApp("INSERT INTO cachemesh.changes (source) VALUES ('')")).rejects.toThrow(/permission denied/)
  })
})

describe('the follower', () => {
  /** Shadows all built-in operators, and the functions, types and tables with these names. Using any of them fails. */
  const shadowsOf = (names: readonly string[]) => `DO $$
    DECLARE
      names name[] := '{${names.join()}}';
      found record;
    BEGIN
      FOR found IN SELECT oid, proname FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace AND prokind IN ('f', 'a')
        AND proname = ANY (names)
      LOOP
        EXECUTE format('CREATE FUNCTION shadows.%I(%s) RETURNS bool LANGUAGE internal AS ''boolin''',
          found.proname, (SELECT oidvectortypes(proargtypes) FROM pg_proc WHERE oid = found.oid));
      END LOOP;
      FOR found IN SELECT oid, oprname, oprleft::regtype, oprright::regtype FROM pg_operator WHERE oprleft <> 0 LOOP
        EXECUTE format('CREATE FUNCTION shadows.operator_%s(%s, %s) RETURNS bool LANGUAGE internal AS ''boolin''',
          found.oid, found.oprleft, found.oprright);
        EXECUTE format('CREATE OPERATOR shadows.%s (FUNCTION = shadows.operator_%s, LEFTARG = %s, RIGHTARG = %s)',
          found.oprname, found.oid, found.oprleft, found.oprright);
      END LOOP;
      FOR found IN SELECT typname FROM pg_type WHERE typnamespace = 'pg_catalog'::regnamespace AND typname = ANY (names) LOOP
        EXECUTE format('CREATE TABLE shadows.%I ()', found.typname);
      END LOOP;
      REVOKE ALL ON ALL FUNCTIONS IN SCHEMA shadows FROM PUBLIC;
    END $$`

  /** Runs each query of the follower, and returns the keys of the changes that it has read. */
  async function runQueries(connection: Connection): Promise<unknown[]> {
    const sources = (await triggersOf(connection, ['products'])).map(({ source }) => source)
    const since = await placeNow(connection)
    await database.exec("INSERT INTO products VALUES ('sofa', 'Sofa', 'wood')")
    const keys: unknown[] = []
    const place = await readChanges(connection, since, sources, {
      onChanges: async changes => void keys.push(...changes.map(change => change.new_key)),
      onBulk: async () => {}
    })
    await removeChanges(connection, place ?? since)
    return keys
  }

  it('resolves no built-in name through the search path, and changes no setting', { tags: ['long'] }, async () => {
    await setUp(['products'])
    const query = vi.fn((sql: string, params: never) => database.query<object>(sql, params))
    const connection = await Connection.open(() => ({ query }), 'followPostgres')
    await runQueries(connection)
    const names = query.mock.calls.flatMap(([sql]) => sql.match(/\b[a-z]\w*/g) ?? [])
    await database.exec(`DELETE FROM products; CREATE SCHEMA shadows; ${shadowsOf(names)}`)
    await database.exec(`CREATE ROLE follower; GRANT USAGE ON SCHEMA shadows, cachemesh TO follower;
      GRANT ALL ON products, cachemesh.changes TO follower; SET ROLE follower; SET search_path = shadows, pg_catalog, public`)
    try {
      const settings = await database.query('SHOW ALL')
      expect(await runQueries(connection)).toEqual([['sofa']])
      expect(await database.query('SHOW ALL')).toEqual(settings)
    } finally {
      await database.exec('RESET ROLE; RESET search_path')
      await database.exec('DROP SCHEMA shadows CASCADE; DROP OWNED BY follower; DROP ROLE follower')
    }
  })
})

describe('followPostgres refuses', () => {
  const refusal = async (work: Promise<unknown>) => String(await work.catch(error => error))

  it('a table without a primary key, and one that does not exist', async () => {
    await database.exec('CREATE TABLE notes (text text)')
    expect(await refusal(setUp(['notes']))).toMatch(
      /notes has no primary key.*ALTER TABLE public.notes ADD PRIMARY KEY/
    )
    expect(await refusal(setUp(['prducts']))).toMatch(/There is no table prducts/)
    await database.exec('DROP TABLE notes')
    expect(await refusal(follow({ prducts: products }))).toMatch(/no table 'prducts'/)
  })

  it('a trigger that is missing, switched off, of another release, or without rows', async () => {
    expect(await refusal(follow())).toMatch(/no trigger.*Run npx cachemesh postgres products --apply/)
    await setUp(['products'])
    const lists = { cache: products, tags: () => [] }
    expect(await refusal(follow({ products: lists }))).toMatch(/Run npx cachemesh postgres products --rows --apply/)
    await database.exec('ALTER TABLE products DISABLE TRIGGER cachemesh_rows')
    expect(await refusal(follow())).toMatch(/disabled/)
    await database.exec(`ALTER TABLE products ENABLE TRIGGER cachemesh_rows;
      ALTER FUNCTION cachemesh.note_change_1 RENAME TO note_change_0`)
    expect(await refusal(follow())).toMatch(/another release.*got note_change_0. Run npx cachemesh postgres products/)
  })

  it('a user without rights, whose own writes go on all the same', async () => {
    await setUp(['products'])
    await database.exec('CREATE ROLE app; GRANT SELECT, UPDATE ON products TO app; SET ROLE app')
    const refused = await refusal(follow())
    await database.exec("UPDATE products SET name = 'x'; RESET ROLE")
    expect(refused).toMatch(/may not read the changes.*GRANT USAGE ON SCHEMA cachemesh TO app/)
    const grants = /GRANT USAGE.*TO app(?=\.)/.exec(refused)?.[0] as string
    await database.exec(`${grants}; SET ROLE app`)
    await (await follow()).stop()
    await database.exec('RESET ROLE; DROP OWNED BY app; DROP ROLE app')
  })

  it('anything that is no client, cache or table', async () => {
    const tables = { products }
    const pool = new pg.Pool()
    expect(await refusal(followPostgres(mesh, { connect: () => pool as never, tables }))).toMatch(/got a pool. Write/)
    const connected = Object.assign(new pg.Client(), {
      readyForQuery: true,
      connect: () => Promise.reject(new Error())
    })
    expect(await refusal(followPostgres(mesh, { connect: () => connected, tables }))).toMatch(/is connected already/)
    expect(await refusal(followPostgres(mesh, { connect: database as never, tables }))).toMatch(/connect to be a func/)
    expect(await refusal(follow({}))).toMatch(/at least one table/)
    expect(await refusal(follow({ products: 'products' as never }))).toMatch(
      /Expected a cache for the table 'products'/
    )
  })
})
