/**
 * `cachemesh/memcached`: a door like that of `cachemesh/redis`, for programs that speak the text protocol of Memcached.
 *
 *   const door = await memcachedDoor(mesh, { path: './memcached.sock' })
 */
import type { Socket } from 'node:net'
import { type CacheOptions, type Mesh, MeshError } from '../index.ts'
import { checkMesh } from './check-mesh.ts'
import { answer } from './memcached/commands.ts'
import { Input } from './memcached/input.ts'
import { type Client, type Door, isCutOff, openDoor } from './redis/listen.ts'
import { type Database, DOOR_CACHE, type StoredKey } from './redis/session.ts'
import { Turns } from './redis/turns.ts'

type CacheOption = 'maxBytes' | 'backups' | 'backupAcks' | 'persist'

export interface MemcachedDoorOptions extends Pick<CacheOptions<unknown, StoredKey>, CacheOption> {
  /** A socket file. Only processes of this user can open it. */
  readonly path?: string | undefined
  /** A TCP port instead of `path`. 0 is any free port. */
  readonly port?: number | undefined
  /** The address to listen on. Default '127.0.0.1'. */
  readonly host?: string | undefined
  /** True allows a port. The protocol has no password, so everybody who reaches it can read and write. Default false. */
  readonly insecure?: boolean | undefined
  /** The name of the cache. With the name of a Redis door, both share their values. Default 'memcached'. */
  readonly name?: string | undefined
}

export async function memcachedDoor(mesh: Mesh, options: MemcachedDoorOptions): Promise<Door> {
  checkMesh(mesh)
  const { path, port, host, insecure = false, name = 'memcached', ...cacheOptions } = options ?? {}
  if ((path === undefined) === (port === undefined) || (port !== undefined && !insecure))
    throw new MeshError(
      'ERR_MESH_OPTION',
      "Expected the Memcached door to have a path, or a port with insecure: true. Write { path: './memcached.sock' }."
    )
  const cache: Database = mesh.cache<unknown, StoredKey>(name, { ...DOOR_CACHE, ...cacheOptions })
  return openDoor({ path, port, host }, socket => clientOf(socket, cache))
}

function clientOf(socket: Socket, cache: Database): Client {
  const input = new Input(socket)
  const turns = new Turns()
  const send = (reply: Buffer | string) => new Promise(resolve => socket.write(reply, resolve))
  let isAnswering = false
  let isDoorClosing = false
  const serve = async (): Promise<void> => {
    for (let line = await input.line(); line !== undefined && !isCutOff(socket); line = await input.line()) {
      isAnswering = true
      const reply = await answer(cache, line, input)
      if (reply === undefined) break
      if (reply.length > 0) await send(reply)
      isAnswering = false
      if (isDoorClosing) break
      if (turns.isOver) await turns.next()
    }
  }
  void serve()
    // The client has gone, or has sent more than a line may have.
    .catch((error: Error) => send(`CLIENT_ERROR ${error.message}\r\n`))
    .then(() => socket.destroySoon())
  return {
    end: () => {
      isDoorClosing = true
      // A client with `noreply` does not read. It notices the end only when its next write fails.
      if (!isAnswering) socket.destroy()
    }
  }
}
