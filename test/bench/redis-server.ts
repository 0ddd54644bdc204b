/** Starts `redis-server` for a benchmark: alone, or with a replica as the counterpart of a mesh with one backup. */
import { execFileSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { until } from '../e2e/processes.ts'
import type { Processes, Server } from './processes.ts'

/** How a client reaches its servers. A socket file is not encrypted. */
export type Link = 'tls' | 'socket'

export interface RedisServer extends Server {
  /** The path of its socket file. */
  readonly path: string
}

const CERTIFICATE_FILE = 'redis.crt'

export function startRedis(processes: Processes): Promise<RedisServer> {
  return start(processes, ['--port'])
}

/** Its port accepts only TLS. The certificate is self-signed, and has the name `bench`. */
export async function startTlsRedis(processes: Processes): Promise<RedisServer & { readonly certificate: string }> {
  const server = await start(processes, [...tlsSettings(processes), '--port', '0', '--tls-port'])
  return { ...server, certificate: readFileSync(join(processes.directory, CERTIFICATE_FILE), 'utf8') }
}

/** The primary and its replica. Redis cannot replicate over a socket file, so the replica uses plain TCP then. */
export async function startReplicatedRedis(
  processes: Processes,
  link: Link,
  memoryBytes: number
): Promise<[RedisServer, RedisServer]> {
  const listen = link === 'tls' ? [...tlsSettings(processes), '--port', '0', '--tls-port'] : ['--port']
  const eviction = ['--maxmemory', `${memoryBytes}`, '--maxmemory-policy', 'allkeys-lru']
  const primary = await start(processes, [...eviction, '--repl-diskless-sync-delay', '0', ...listen])
  const replica = await start(processes, ['--replicaof', '127.0.0.1', `${primary.port}`, ...listen])
  await until('the replica follows its primary', async () => (await infoOf(replica, 'master_link_status')) === 'up')
  return [primary, replica]
}

/** The CPU time since the start of the server. */
export async function redisCpuUs(server: RedisServer): Promise<number> {
  return 1e6 * (Number(await infoOf(server, 'used_cpu_user')) + Number(await infoOf(server, 'used_cpu_sys')))
}

/** One field of `INFO`. */
export async function infoOf({ path }: RedisServer, field: string): Promise<string | undefined> {
  const client = new Redis(path)
  const info = await client.info().finally(() => client.disconnect())
  return new RegExp(`^${field}:(.*)`, 'm').exec(info)?.[1]
}

/** The last of the settings is the name of the option that gets a free port. */
async function start(processes: Processes, settings: readonly string[]): Promise<RedisServer> {
  const name = randomUUID().slice(0, 8)
  const path = join(processes.directory, `${name}.sock`)
  const common = ['--bind', '127.0.0.1', '--unixsocket', path, '--save', '', '--dbfilename', `${name}.rdb`]
  return { ...(await processes.server('redis-server', port => [...common, ...settings, `${port}`])), path }
}

/** Creates a self-signed certificate. The cipher is the one that the links of cachemesh use. */
function tlsSettings({ directory }: Processes): string[] {
  const key = 'redis.key'
  const certificate = CERTIFICATE_FILE
  const request = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench'.split(' ')
  execFileSync('openssl', [...request, '-keyout', key, '-out', certificate], { cwd: directory, stdio: 'pipe' })
  return [
    ...['--tls-key-file', key, '--tls-cert-file', certificate, '--tls-ca-cert-file', certificate],
    ...['--tls-auth-clients', 'no', '--tls-replication', 'yes', '--tls-ciphersuites', 'TLS_AES_128_GCM_SHA256']
  ]
}
