/** A real PostgreSQL for tests, with files of its own. */
import { execFile, execFileSync } from 'node:child_process'
import { appendFileSync, chownSync, existsSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import { freePorts } from '../processes.ts'

const run = promisify(execFile)
/** Debian does not put the programs of the server into the PATH. */
const DEBIAN = '/usr/lib/postgresql'

/** The folder with the programs of the server, or undefined if it is not installed. */
export const POSTGRES_BIN = [
  ...(process.env.PATH ?? '').split(':'),
  ...(existsSync(DEBIAN) ? readdirSync(DEBIAN).map(release => join(DEBIAN, release, 'bin')) : [])
].find(folder => ['initdb', 'pg_basebackup'].every(program => existsSync(join(folder, program))))

export const WITHOUT_POSTGRES = 'PostgreSQL is not installed. Write: apt-get install postgresql'

interface User {
  readonly uid?: number
  readonly gid?: number
}

export class PostgresServer {
  readonly dir: string
  readonly port: number
  readonly url: string
  readonly #user: User

  private constructor(dir: string, port: number, user: User) {
    this.dir = dir
    this.port = port
    this.url = `postgres://postgres@127.0.0.1:${port}/postgres`
    this.#user = user
  }

  static start(): Promise<PostgresServer> {
    return PostgresServer.#start('initdb', '-A', 'trust')
  }

  /** Starts a streaming replica of this server. */
  startReplica(): Promise<PostgresServer> {
    return PostgresServer.#start('pg_basebackup', '-R', '-c', 'fast', '-h', '127.0.0.1', '-p', String(this.port))
  }

  /** `program` creates the data folder. */
  static async #start(program: string, ...args: readonly string[]): Promise<PostgresServer> {
    const dir = mkdtempSync(join(tmpdir(), 'cachemesh-postgres-'))
    const port = await freePorts(1)
    const server = new PostgresServer(dir, port, ownerOf(dir))
    const data = join(dir, 'data')
    await server.#run(program, '-D', data, '-U', 'postgres', ...args)
    const settings = { port, listen_addresses: "'127.0.0.1'", unix_socket_directories: `'${dir}'` }
    const lines = Object.entries(settings).map(([name, value]) => `${name} = ${value}\n`)
    appendFileSync(join(data, 'postgresql.conf'), lines.join(''))
    await server.#control('start')
    return server
  }

  /** Restarts the server like a crash. Resolves when it accepts connections again. */
  async crash(): Promise<void> {
    await this.#control('restart', '-m', 'immediate')
  }

  /** Stops the server like a crash, and starts it again when `work` has settled. */
  async whileStopped(work: () => Promise<void>): Promise<void> {
    await this.#control('stop', '-m', 'immediate')
    try {
      await work()
    } finally {
      await this.#control('start')
    }
  }

  /** Restarts the server as a standby, and promotes it again when `work` has settled. */
  async whileStandby(work: () => Promise<void>): Promise<void> {
    await this.whileStopped(async () => writeFileSync(join(this.dir, 'data', 'standby.signal'), ''))
    try {
      await work()
    } finally {
      await this.#control('promote')
    }
  }

  /** Runs SQL as the superuser, in a connection of its own. */
  async query(sql: string, database = 'postgres'): Promise<Record<string, unknown>[]> {
    const client = new pg.Client(this.urlOf({ database }))
    await client.connect()
    try {
      return (await client.query(sql)).rows
    } finally {
      await client.end()
    }
  }

  urlOf({ role = 'postgres', database = 'postgres' }): string {
    return `postgres://${role}@127.0.0.1:${this.port}/${database}`
  }

  async end(): Promise<void> {
    await this.#control('stop', '-m', 'immediate')
    rmSync(this.dir, { recursive: true, force: true })
  }

  /** Like `end`, for a handler of the event `exit`, which cannot await. */
  endSync(): void {
    const args = ['-D', join(this.dir, 'data'), '-w', 'stop', '-m', 'immediate']
    execFileSync(join(POSTGRES_BIN as string, 'pg_ctl'), args, { ...this.#user, cwd: this.dir })
    rmSync(this.dir, { recursive: true, force: true })
  }

  #control(...args: readonly string[]): Promise<unknown> {
    return this.#run('pg_ctl', '-D', join(this.dir, 'data'), '-l', join(this.dir, 'log'), '-w', ...args)
  }

  /** The server outlives the program that starts it, so it must not hold the pipes of that program. */
  #run(program: string, ...args: readonly string[]): Promise<unknown> {
    return run(join(POSTGRES_BIN as string, program), args, { ...this.#user, cwd: this.dir, env: { LC_ALL: 'C' } })
  }
}

/** PostgreSQL does not run as root. Then its own user gets the folder. */
export function ownerOf(dir: string): User {
  if (process.getuid?.() !== 0) return {}
  const [uid, gid] = ['-u', '-g'].map(which => Number(execFileSync('id', [which, 'postgres'], { encoding: 'utf8' })))
  chownSync(dir, uid as number, gid as number)
  return { uid: uid as number, gid: gid as number }
}
