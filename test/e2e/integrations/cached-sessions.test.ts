/**
 * The mesh in front of real session stores, in real processes. Each request may reach any process.
 *
 * @module-tag long
 */
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import mysql from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { setupSql } from '../../../lib/integrations/postgres.ts'
import { times } from '../../support/scenario.ts'
import { POSTGRES_BIN, PostgresServer } from '../postgres/postgres-server.ts'
import { PROGRAMS, Processes, plainEnv, until } from '../processes.ts'
import { MARIADB, REDIS, startMariaDb, startRedis } from '../servers.ts'

interface Database {
  readonly url: string
  /** Bypasses the store, as an administrator does. */
  deleteAll(): Promise<unknown>
  /** The latest expiry of a session, as a timestamp. */
  lastExpiryMs(): Promise<number>
  end(): Promise<void>
}

async function postgres(): Promise<Database> {
  const server = await PostgresServer.start()
  await server.query('CREATE TABLE session (sid text PRIMARY KEY, sess json NOT NULL, expire timestamptz NOT NULL)')
  await server.query(setupSql(['session']))
  return {
    url: server.url,
    deleteAll: () => server.query('DELETE FROM session'),
    lastExpiryMs: async () => Number((await server.query('SELECT max(expire) FROM session'))[0]?.max),
    end: () => server.end()
  }
}

async function redis(): Promise<Database> {
  const { url, end } = await startRedis()
  const client = new Redis(url)
  const expiries = async () => Promise.all((await client.keys('*')).map(key => client.pexpiretime(key)))
  return {
    url,
    deleteAll: () => client.flushall(),
    lastExpiryMs: async () => Math.max(...(await expiries())),
    end: () => client.quit().then(end)
  }
}

async function mariaDb(): Promise<Database> {
  const { url, end } = await startMariaDb()
  const client = await mysql.createConnection(url)
  const last = () => client.query<mysql.RowDataPacket[]>('SELECT max(expires) * 1000 AS ms FROM sessions')
  return {
    url,
    deleteAll: () => client.query('DELETE FROM sessions'),
    lastExpiryMs: async () => Number((await last())[0][0]?.ms),
    end: () => client.end().then(end)
  }
}

const SETUPS = [
  { store: 'connect-pg-simple', framework: 'Express', open: postgres, program: POSTGRES_BIN },
  { store: 'connect-pg-simple', framework: 'Fastify', open: postgres, program: POSTGRES_BIN },
  { store: 'connect-redis', framework: 'Express', open: redis, program: REDIS },
  { store: 'express-mysql-session', framework: 'Express', open: mariaDb, program: MARIADB }
]

for (const { store, framework, open, program } of SETUPS)
  describe.skipIf(program === undefined)(`${store} with ${framework}`, () => {
    const processes = new Processes()
    let servers: { readonly child: ChildProcess; readonly port: number }[] = []
    let database: Database

    async function startAll(): Promise<void> {
      const args = [framework, '2', database.url]
      const options = { env: plainEnv(processes.dir), execArgv: [] }
      const children = times(2, () => fork(join(PROGRAMS, 'integrations/session-server.js'), args, options))
      servers = await Promise.all(children.map(async child => ({ child, port: (await once(child, 'message'))[0] })))
    }

    async function killAll(): Promise<void> {
      await Promise.all(servers.splice(0).map(({ child }) => child.kill('SIGKILL') && once(child, 'exit')))
    }

    async function get(index: number, path: string, cookie = '') {
      const response = await fetch(`http://127.0.0.1:${servers[index]?.port}${path}`, { headers: { cookie } })
      return { cookie: response.headers.get('set-cookie')?.split(';')[0] ?? '', text: await response.text() }
    }

    async function expectUser(cookie: string, user: string): Promise<void> {
      for (const index of [0, 1, 0, 1]) expect((await get(index, '/', cookie)).text).toBe(user)
    }

    /** Both processes have read the session afterwards. */
    async function logIn(): Promise<string> {
      const { cookie } = await get(0, '/name/Ann')
      await expectUser(cookie, 'Ann')
      return cookie
    }

    /** Starts a request that changes the session, and lets it complete after `meanwhile`. */
    async function changeAround(cookie: string, meanwhile: () => Promise<unknown>): Promise<void> {
      const child = servers[1]?.child as ChildProcess
      const slow = get(1, '/slow/Bob', cookie)
      await once(child, 'message')
      await meanwhile()
      child.send('go on')
      await slow
    }

    beforeAll(async () => {
      database = await open()
      await startAll()
    })

    afterAll(async () => {
      await killAll()
      await Promise.all([processes.end(), database?.end()])
    })

    it('a login, a change and a logout take effect in all processes, which read near copies', async () => {
      for (const index of times(10, i => i % 2)) {
        const cookie = await logIn()
        await get(index, '/name/Bob', cookie)
        await expectUser(cookie, 'Bob')
        await get(1 - index, '/logout', cookie)
        await expectUser(cookie, 'nobody')
      }
      const nearReads = await Promise.all([0, 1].map(async index => Number((await get(index, '/near')).text)))
      expect(Math.max(...nearReads)).toBeGreaterThan(0)
    })

    it('a request that ends after the logout does not restore the session', async () => {
      const cookie = await logIn()
      await changeAround(cookie, () => get(0, '/logout', cookie))
      await expectUser(cookie, 'nobody')
    })

    it('a request that has read a copy does not restore a deleted row', async () => {
      const cookie = await logIn()
      await changeAround(cookie, () => database.deleteAll())
      await expectUser(cookie, 'nobody')
    })

    it('a deleted row ends its session when the copy expires', async () => {
      const cookie = await logIn()
      await database.deleteAll()
      await until('the copy has expired', async () => (await get(1, '/', cookie)).text === 'nobody')
    })

    it('requests that only read extend the session in the store', async () => {
      const cookie = await logIn()
      const beforeMs = await database.lastExpiryMs()
      await until('the session is extended', async () => {
        await expectUser(cookie, 'Ann')
        return (await database.lastExpiryMs()) > beforeMs + 1_500
      })
    })

    if (open === postgres)
      it('followPostgres ends the copy of a deleted row at once', async () => {
        await Promise.all([0, 1].map(index => get(index, '/follow')))
        const cookie = await logIn()
        await database.deleteAll()
        await get(0, '/caught-up')
        await expectUser(cookie, 'nobody')
      })

    it('a crash of all processes logs nobody out', async () => {
      const cookie = await logIn()
      await killAll()
      await startAll()
      await expectUser(cookie, 'Ann')
    })
  })
