/** The table of `connect-pg-simple` in a real PostgreSQL, which stops when the benchmark exits. */
import { createHmac, randomUUID } from 'node:crypto'
import { PostgresServer } from '../../e2e/postgres/postgres-server.ts'
import { COOKIE_SECRET, MAX_AGE_MS, USER } from './user.ts'

export class SessionTable {
  readonly #server: PostgresServer

  private constructor(server: PostgresServer) {
    this.#server = server
  }

  static async start(): Promise<SessionTable> {
    const server = await PostgresServer.start()
    process.once('exit', () => server.endSync())
    await server.query('CREATE TABLE session (sid text PRIMARY KEY, sess json NOT NULL, expire timestamptz NOT NULL)')
    await server.query('CREATE INDEX ON session (expire)')
    return new SessionTable(server)
  }

  /** A socket file, which favours the store alone. `client` names the connections. */
  urlFor(client: string): string {
    const { dir, port } = this.#server
    return `postgres://postgres@/postgres?host=${dir}&port=${port}&application_name=${client}`
  }

  async backendsOf(client: string): Promise<{ pid: number }[]> {
    const rows = await this.#server.query(`SELECT pid FROM pg_stat_activity WHERE application_name = '${client}'`)
    return rows as { pid: number }[]
  }

  /** Replaces all sessions with those of users whom no process has seen, and returns their cookies. */
  async newUsers(count: number): Promise<string[]> {
    const ids = Array.from({ length: count }, () => randomUUID())
    const cookie = { originalMaxAge: MAX_AGE_MS, expires: new Date(Date.now() + MAX_AGE_MS / 2), path: '/' }
    const session = JSON.stringify({ cookie, user: USER, views: 0 })
    await this.#server.query(`TRUNCATE session;
      INSERT INTO session SELECT unnest('{${ids}}'::text[]), '${session}', '${cookie.expires.toISOString()}'`)
    return ids.map(cookieOf)
  }
}

function cookieOf(id: string): string {
  const signature = createHmac('sha256', COOKIE_SECRET).update(id).digest('base64').replace(/=+$/, '')
  return `connect.sid=${encodeURIComponent(`s:${id}.${signature}`)}`
}
