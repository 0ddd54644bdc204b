/** A real PgBouncer, MariaDB and Redis for tests, each with files of its own. */
import { execFile, type SpawnOptions, spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir, userInfo } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { ownerOf, type PostgresServer } from './postgres/postgres-server.ts'
import { freePorts, until } from './processes.ts'

/** Each is undefined if it is not installed. */
export const PGBOUNCER = programNamed('pgbouncer')
export const MARIADB = programNamed('mariadbd')
export const REDIS = programNamed('redis-server')

export interface Server {
  readonly url: string
  end(): Promise<void>
}

/** Its clients share two connections to PostgreSQL, which forget their session after each transaction. */
export async function startPgBouncer(postgres: PostgresServer, database: string): Promise<Server> {
  const dir = mkdtempSync(join(tmpdir(), 'cachemesh-pgbouncer-'))
  const port = await freePorts(1)
  const settings = [
    '[databases]',
    `${database} = host=127.0.0.1 port=${postgres.port} user=postgres`,
    '[pgbouncer]',
    'listen_addr = 127.0.0.1',
    `listen_port = ${port}`,
    'unix_socket_dir =',
    'auth_type = any',
    'pool_mode = transaction',
    'default_pool_size = 2',
    'server_reset_query_always = 1'
  ]
  writeFileSync(join(dir, 'pgbouncer.ini'), settings.join('\n'))
  const end = await serve(PGBOUNCER as string, ['pgbouncer.ini'], 'process up', { cwd: dir, ...ownerOf(dir) })
  return { url: `postgres://postgres@127.0.0.1:${port}/${database}`, end }
}

export async function startMariaDb(): Promise<Server> {
  const dir = mkdtempSync(join(tmpdir(), 'cachemesh-mariadb-'))
  const port = await freePorts(1)
  const common = ['--no-defaults', `--datadir=${dir}`, `--user=${userInfo().username}`, '--innodb-log-file-size=8M']
  await promisify(execFile)('mariadb-install-db', [...common, '--auth-root-authentication-method=normal'])
  const address = ['--bind-address=127.0.0.1', `--port=${port}`, '--socket=socket']
  const end = await serve(MARIADB as string, [...common, ...address], 'ready for connections', { cwd: dir })
  return { url: `mysql://root@127.0.0.1:${port}/test`, end }
}

export async function startRedis(): Promise<Server> {
  const dir = mkdtempSync(join(tmpdir(), 'cachemesh-redis-'))
  const port = await freePorts(1)
  const settings = ['--bind', '127.0.0.1', '--port', `${port}`, '--save', '']
  const end = await serve(REDIS as string, settings, 'Ready to accept connections', { cwd: dir })
  return { url: `redis://127.0.0.1:${port}`, end }
}

/** Starts a server, and waits until its log says `ready`. Returns the function that kills it and removes its files. */
async function serve(
  program: string,
  args: readonly string[],
  ready: string,
  options: SpawnOptions & { cwd: string }
): Promise<Server['end']> {
  const child = spawn(program, args, { ...options, stdio: ['ignore', 'pipe', 'pipe'] })
  const closed = once(child, 'close')
  let log = ''
  for (const stream of [child.stdout, child.stderr]) stream.on('data', text => (log += text))
  await until(`${program} is ready`, () => {
    if (child.exitCode !== null) throw new Error(`${program} has exited:\n${log}`)
    return log.includes(ready)
  })
  return async () => {
    child.kill('SIGKILL')
    await closed
    rmSync(options.cwd, { recursive: true, force: true })
  }
}

/** Debian puts servers into a folder that only root has in its PATH. */
function programNamed(name: string): string | undefined {
  return [...(process.env.PATH ?? '').split(':'), '/usr/sbin'].map(folder => join(folder, name)).find(existsSync)
}
