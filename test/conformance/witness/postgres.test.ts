/**
 * `postgresWitness` against a real PostgreSQL: with each client, directly and through PgBouncer.
 *
 * @module-tag long
 */
import { PGlite } from '@electric-sql/pglite'
import pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { isMeshError, type Witness, type WitnessConnection } from '../../../lib/index.ts'
import { postgresWitness, setupSql } from '../../../lib/integrations/postgres.ts'
import { POSTGRES_BIN, PostgresServer, WITHOUT_POSTGRES } from '../../e2e/postgres/postgres-server.ts'
import { until } from '../../e2e/processes.ts'
import { PGBOUNCER, type Server, startPgBouncer } from '../../e2e/servers.ts'
import { blockWith } from './page.ts'
import { witnessSuite } from './witness.suite.ts'

const CLIENTS = [
  { name: 'pg', at: (url: string) => postgresWitness({ connect: () => new pg.Client(url) }) },
  { name: 'postgres', at: (url: string) => postgresWitness({ connect: () => postgres(url, { max: 1 }) }) }
] as const
const ROW = { id: 'a', version: 1, data: 'data' }

let server: PostgresServer
let databaseCount = 0

beforeAll(async () => {
  if (POSTGRES_BIN === undefined) return
  server = await PostgresServer.start()
  await server.query(`
    CREATE ROLE app LOGIN;
    CREATE ROLE "Shop App" LOGIN;
    CREATE ROLE careful LOGIN SUPERUSER;
    ALTER ROLE careful SET default_transaction_isolation = serializable`)
})

beforeEach(({ skip }) => skip(POSTGRES_BIN === undefined, WITHOUT_POSTGRES))

afterAll(() => server?.end())

describe.each(CLIENTS)('with the package $name', ({ at }) => {
  witnessSuite('PostgreSQL', () => at(server.url))
  witnessSuite('PostgreSQL with serializable transactions', () => at(server.urlOf({ role: 'careful' })))

  describe('through PgBouncer', () => {
    let pooler: Server
    beforeAll(async () => {
      if (server !== undefined && PGBOUNCER !== undefined) pooler = await startPgBouncer(server, await newDatabase())
    })
    beforeEach(({ skip }) => skip(!PGBOUNCER, 'PgBouncer is not installed. Write: apt-get install pgbouncer'))
    afterAll(() => pooler?.end())

    witnessSuite('PostgreSQL in transaction mode', () => at(pooler.url))
  })

  test('many processes may create the table at once, and none prints a notice', async () => {
    const database = await newDatabase()
    const log = vi.spyOn(console, 'log')
    for (const dropped of ['SCHEMA cachemesh_witness', 'TABLE cachemesh_witness.rows', 'SCHEMA cachemesh_witness']) {
      const connections = await Promise.all(Array.from({ length: 10 }, () => open(at(server.urlOf({ database })))))
      expect(await Promise.all(connections.map(connection => connection.read()))).toEqual(connections.map(() => []))
      await server.query(`DROP ${dropped} CASCADE`, database)
    }
    expect(log).not.toHaveBeenCalled()
  })

  test('a role that may not create the table gets the SQL, and works once that has run', async () => {
    const database = await newDatabase()
    const witness = at(server.urlOf({ role: 'Shop%20App', database }))
    await server.query(await sqlAskedFor(witness), database)
    await expectToWork(witness)
  })

  test('a wrong login is a wrong setup, and a server that is down is none', async () => {
    for (const login of [{ role: 'nobody' }, { database: 'nowhere' }]) {
      const refusal = { code: 'ERR_MESH_OPTION', message: expect.stringMatching(/cannot log in: .*does not exist/) }
      await expect(open(at(server.urlOf(login)))).rejects.toMatchObject(refusal)
    }
    await expect(open(at('postgres://127.0.0.1:1/shop'))).rejects.toMatchObject({ code: 'ECONNREFUSED' })
  })

  test('a standby is a failure that is retried', async () => {
    await open(at(server.url))
    await server.whileStandby(async () => {
      const error = await open(at(server.url)).catch(error => error)
      expect([isMeshError(error), error.message]).toEqual([false, expect.stringContaining('read-only')])
    })
  })

  test('a primary that has become read-only fails even a read', async () => {
    const connection = await open(at(server.url))
    const configure = async (change: string) => {
      await server.query(`ALTER SYSTEM ${change}`)
      await server.query('SELECT pg_reload_conf()')
    }
    await configure('SET default_transaction_read_only = on')
    try {
      await expect.poll(() => connection.read().catch(String), { timeout: 60_000 }).toMatch('The server is read-only')
    } finally {
      await configure('RESET default_transaction_read_only')
    }
    await expect.poll(() => connection.read().catch(String), { timeout: 60_000 }).toEqual([])
  })

  test('a connection can be closed while a call hangs', async () => {
    const connection = await open(at(server.url))
    const blocker = new pg.Client(server.url)
    await blocker.connect()
    onTestFinished(() => blocker.end())
    await blocker.query('BEGIN; LOCK cachemesh_witness.rows')
    const hanging = connection.read().catch(String)
    await until('the call waits', async () => (await server.query('SELECT FROM pg_locks WHERE NOT granted')).length > 0)
    await connection.close()
    expect(await hanging).toMatch(/Connection terminated|CONNECTION_DESTROYED/)
  })

  test('it names the host of the database', async () => {
    expect((await open(at(server.url))).host).toBe('127.0.0.1')
  })
})

describe('with PGlite', () => {
  let database: PGlite
  beforeAll(async () => {
    database = await PGlite.create()
  })
  afterAll(() => database.close())

  witnessSuite('PGlite', () => postgresWitness({ connect: () => database }))
})

describe('the table', () => {
  const [{ at }] = CLIENTS

  test('is the one whose SQL the page shows', async () => {
    const database = await newDatabase()
    const witness = at(server.urlOf({ role: 'app', database }))
    const compact = (sql: string) => sql.replaceAll(/\s/g, '')
    expect(compact(await sqlAskedFor(witness))).toBe(compact(blockWith('CREATE SCHEMA')))
    await server.query(blockWith('CREATE SCHEMA'), database)
    await expectToWork(witness)
    expect(await server.query(blockWith('AS age'), database)).toMatchObject([{ mesh: 'shop', id: 'b' }])
  })

  test.each([
    'USAGE ON SCHEMA cachemesh_witness',
    ...['SELECT', 'INSERT', 'UPDATE', 'DELETE'].map(privilege => `${privilege} ON cachemesh_witness.rows`)
  ])('needs %s, and the error has the GRANT', async privilege => {
    await server.query(`${blockWith('CREATE SCHEMA')} REVOKE ${privilege} FROM app`)
    const witness = at(server.urlOf({ role: 'app' }))
    const sql = await sqlAskedFor(witness)
    expect(sql).toMatch(/^GRANT/)
    await server.query(sql)
    await expectToWork(witness, privilege)
  })

  test('loses the rows of meshes and regions that have written nothing for a week', async () => {
    const database = await newDatabase()
    const witness = at(server.urlOf({ database }))
    const running = await open(witness, 'running')
    await server.query(
      `INSERT INTO cachemesh_witness.rows SELECT mesh, region, id, 1, '', now() - days * interval '1 day' FROM (VALUES
        ('running', '', 'voters', 30), ('running', '', 'a', 30), ('running', 'closed', 'voters', 8),
        ('resting', '', 'voters', 6), ('gone', '', 'voters', 9), ('gone', '', 'a', 8)) AS old (mesh, region, id, days)`,
      database
    )
    await running.write({ ...ROW, version: 2 })
    await open(witness)
    const left = await server.query('SELECT mesh, region, id FROM cachemesh_witness.rows ORDER BY 1, 3', database)
    expect(left.map(row => Object.values(row).join())).toEqual(['resting,,voters', 'running,,a', 'running,,voters'])
  })

  test('does not keep another role from installing the triggers of followPostgres', async () => {
    const database = await newDatabase()
    await server.query(
      `GRANT CREATE ON DATABASE ${database} TO app; CREATE TABLE products (id int PRIMARY KEY)`,
      database
    )
    await open(at(server.urlOf({ role: 'app', database })))
    await server.query(setupSql(['products']), database)
    expect(await server.query("SELECT FROM pg_trigger WHERE tgname = 'cachemesh_rows'", database)).toHaveLength(1)
  })
})

test('wrong options name postgresWitness, and not the password', async () => {
  const connect = 'postgres://ada:password@db/shop' as never
  expect(() => postgresWitness({ connect })).toThrow(/to be a function in postgresWitness, got string\. /)
  await expect(open(postgresWitness({ connect: () => new pg.Pool() }))).rejects.toMatchObject({
    code: 'ERR_MESH_OPTION',
    message: expect.stringContaining('connect of postgresWitness to return a new client, got a pool')
  })
})

async function newDatabase(): Promise<string> {
  const database = `shop_${++databaseCount}`
  await server.query(`CREATE DATABASE ${database}`)
  return database
}

async function open(witness: Witness, mesh = 'shop'): Promise<WitnessConnection> {
  const connection = await witness.connect({ mesh, region: '' })
  onTestFinished(() => connection.close())
  return connection
}

/** The SQL at the end of the error with which `connect` fails. */
async function sqlAskedFor(witness: Witness): Promise<string> {
  const error = await open(witness).catch(error => error)
  expect(error.code).toBe('ERR_MESH_OPTION')
  return error.message.replace(/^.*? Run this as .*?: /, '')
}

/** Uses each of the four privileges. */
async function expectToWork(witness: Witness, mesh?: string): Promise<void> {
  const connection = await open(witness, mesh)
  await connection.write(ROW)
  await connection.write({ ...ROW, id: 'b' })
  await connection.remove('a')
  expect(await connection.read()).toEqual([{ ...ROW, id: 'b' }])
}
