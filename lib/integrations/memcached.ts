/**
 * `cachemesh/memcached`: a protocol server like that of `cachemesh/redis`, for programs that speak the text protocol of
 * Memcached.
 *
 *   const server = await serveMemcached(mesh, { path: './memcached.sock' })
 */
import { type CacheOptions, type Mesh, MeshError } from '../index.ts'
import { MemcachedConversation } from './memcached/conversation.ts'
import { type Database, SERVER_CACHE, type StoredKey } from './redis/session.ts'
import { Backlog } from './server/backlog.ts'
import { Connection } from './server/connection.ts'
import { type ProtocolServer, startServer } from './server/listen.ts'
import { checkMesh } from './shared/check-mesh.ts'

type CacheOption = 'maxBytes' | 'compress' | 'backups' | 'backupAcks' | 'persist'

export interface MemcachedServerOptions extends Pick<CacheOptions<unknown, StoredKey>, CacheOption> {
  /** A socket file. Only processes of this user can open it. */
  readonly path?: string | undefined
  /** A TCP port instead of `path`. 0 is any free port. */
  readonly port?: number | undefined
  /** The address to listen on. Default '127.0.0.1'. */
  readonly host?: string | undefined
  /** True allows a port. The protocol has no password, so everybody who reaches it can read and write. Default false. */
  readonly insecure?: boolean | undefined
  /** The name of the cache. If `serveRedis` uses the same name, both servers share their values. Default 'memcached'. */
  readonly name?: string | undefined
}

/**
 * Starts a server that speaks the text protocol of Memcached, so that programs in other languages can use the mesh.
 *
 * @throws `ERR_MESH_OPTION` unless there is either a `path`, or a `port` with `insecure: true`.
 * @throws `ERR_MESH_LISTEN` if the address cannot be listened on.
 * @example
 * import { serveMemcached } from 'cachemesh/memcached'
 *
 * const server = await serveMemcached(mesh, { path: './memcached.sock' })
 */
export async function serveMemcached(mesh: Mesh, options: MemcachedServerOptions): Promise<ProtocolServer> {
  checkMesh(mesh)
  const { path, port, host, insecure = false, name = 'memcached', ...cacheOptions } = options ?? {}
  if ((path === undefined) === (port === undefined) || (port !== undefined && !insecure))
    throw new MeshError(
      'ERR_MESH_OPTION',
      "Expected the Memcached server to have a path, or a port with insecure: true. Write { path: './memcached.sock' }."
    )
  const cache: Database = mesh.cache<unknown, StoredKey>(name, { ...SERVER_CACHE, ...cacheOptions })
  const backlog = new Backlog()
  return startServer(
    mesh,
    { path, port, host },
    socket => new Connection(socket, new MemcachedConversation(cache), backlog)
  )
}
