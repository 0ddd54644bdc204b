/**
 * Starts a protocol server on a socket file for this user alone, or on a port with a password. Other machines also need
 * TLS, because the protocol sends the password as it is.
 */
import { once } from 'node:events'
import { lstat, unlink } from 'node:fs/promises'
import { type AddressInfo, connect, createServer, isIPv4, type ListenOptions, type Server, type Socket } from 'node:net'
import { createServer as createTlsServer, type TlsOptions } from 'node:tls'
import { type Mesh, MeshError } from '../../index.ts'
import { UnauthenticatedClients } from './unauthenticated.ts'
import { warnOfTroubles } from './warnings.ts'

export interface ServerAddress {
  /** A socket file. Only processes of this user can open it. */
  readonly path?: string | undefined
  /** A TCP port instead of `path`. It needs a password. 0 is any free port. */
  readonly port?: number | undefined
  /** The address to listen on. Others than loopback need `tls`. Default '127.0.0.1'. */
  readonly host?: string | undefined
  /** Clients send it with `AUTH`, or have it in their URL: `redis://:secret@host:port`. */
  readonly password?: string | undefined
  /** The certificate and its key, as `tls.createServer` takes them. Only for a `port`. */
  readonly tls?: TlsOptions | undefined
  /** True allows other machines without TLS. Everybody on the way can then read the password. Default false. */
  readonly insecure?: boolean | undefined
}

/** Group and others get no access to the socket file. */
const ONLY_OWNER = 0o177
const PASSWORD_LENGTH_MIN = 16
const CLIENTS_MAX = 10_000
/**
 * Maximum number of disconnected clients whose commands are still queued. At this limit, new connections are refused,
 * because a client that times out and reconnects would otherwise add commands without bound.
 */
const DISCONNECTED_MAX = 256
/** The value of `maxConnections` that refuses all clients. Deno treats 0 as no limit. */
const NO_CLIENTS = -1
/** Idle time before TCP keepalive probes begin. Without them, a dead machine would hold its connections for ever. */
const KEEP_ALIVE_MS = 60_000
/** A server that closes waits this long for its clients. An idle one in a pool does not notice the shutdown. */
const CLOSE_MS_MAX = 2_000

/** Throws for an address that would be open to others. */
export function checkAddress({ path, port, host = '127.0.0.1', password, tls, insecure }: ServerAddress): void {
  if ((path === undefined) === (port === undefined))
    throw refusal("either path or port. Write { path: './cache.sock' }, or { port: 6379, password }")
  if (password !== undefined && password.length < PASSWORD_LENGTH_MIN)
    throw refusal(`a password of at least ${PASSWORD_LENGTH_MIN} characters. Make one with: openssl rand -hex 32`)
  if (path !== undefined && tls !== undefined)
    throw refusal('a port for tls. A socket file needs none, because only this user can open it. Leave tls out')
  // Deno goes on reading from a TLS socket that is paused.
  if (tls !== undefined && 'deno' in process.versions)
    throw refusal('no tls in Deno, because any client could fill the memory. Start this server in a Node.js process')
  if (port === undefined) return
  if (password === undefined)
    throw refusal('a password, because all users of this machine can reach a port. Write { port: 6379, password }')
  const isLoopback = host === 'localhost' || host === '::1' || (isIPv4(host) && host.startsWith('127.'))
  if (!isLoopback && tls === undefined && insecure !== true)
    throw refusal(
      `tls for the host ${host}, because others on the network can read the password. Or write insecure: true`
    )
}

function refusal(expected: string): MeshError {
  return new MeshError('ERR_MESH_OPTION', `Expected the Redis server to have ${expected}.`)
}

/** A running Redis or Memcached server. */
export interface ProtocolServer extends AsyncDisposable {
  /** The path of the socket file, or host and port. */
  readonly address: string
  /**
   * Answers the commands under way, reads no others, and closes all connections within 2 s. Call it before
   * `mesh.leave()`, so that clients look for another server.
   *
   * @example
   * import { serveRedis } from 'cachemesh/redis'
   *
   * const server = await serveRedis(mesh, { path: './redis.sock' })
   * process.once('SIGTERM', async () => {
   *   await server.close()
   *   await mesh.leave()
   * })
   */
  close(): Promise<void>
}

export interface Client {
  /**
   * Stops reading commands, and closes the connection after the last reply. Each command that has run must be answered:
   * clients retry an unanswered one at the next server, so an `INCR` would count twice.
   */
  end(): void
  /** After the socket has closed: resolves when no command waits to begin. */
  untilServed(): Promise<void>
}

/** Calls `onSocket` for each client until the server closes. `admit` must be called when a client has authenticated. */
export async function startServer(
  mesh: Pick<Mesh, 'warn'>,
  address: ServerAddress,
  onSocket: (socket: Socket, admit: () => void) => Client
): Promise<ProtocolServer> {
  const sockets = new Set<Socket>()
  const clients = new Set<Client>()
  const unauthenticated = new UnauthenticatedClients()
  const server = createServerFor(address)
  let disconnected = 0
  const countDisconnected = (change: number): void => {
    disconnected += change
    server.maxConnections = disconnected < DISCONNECTED_MAX ? CLIENTS_MAX : NO_CLIENTS
  }
  // With TLS, a client counts as unauthenticated even before it has sent anything that the server can read.
  server.on('connection', socket => {
    sockets.add(socket)
    socket.setKeepAlive(true, KEEP_ALIVE_MS)
    socket.on('close', () => sockets.delete(socket))
    if (address.password !== undefined) unauthenticated.enter(socket)
  })
  server.on(address.tls === undefined ? 'connection' : 'secureConnection', socket => {
    // A client may close its side before its commands have run.
    socket.allowHalfOpen = true
    // With Nagle's algorithm, the second reply to a pipeline would wait 40 ms for the delayed ACK of the first one.
    socket.setNoDelay()
    // After an error of TLS, Node leaves the socket open.
    socket.on('error', () => socket.destroy())
    const client = onSocket(socket, () => unauthenticated.admit(socket))
    clients.add(client)
    socket.on('close', async () => {
      clients.delete(client)
      countDisconnected(1)
      await client.untilServed()
      countDisconnected(-1)
    })
    // A handshake of TLS may complete while the server closes.
    if (!server.listening) client.end()
  })
  await listen(server, address)
  warnOfTroubles(mesh, server, addressOf(server))
  const close = async (): Promise<void> => {
    const closed = new Promise(resolve => server.close(resolve))
    for (const client of clients) client.end()
    const timer = setTimeout(() => {
      for (const socket of sockets) socket.destroy()
    }, CLOSE_MS_MAX)
    await closed
    clearTimeout(timer)
  }
  return { address: addressOf(server), close, [Symbol.asyncDispose]: close }
}

function createServerFor({ tls }: ServerAddress): Server {
  const server = tls === undefined ? createServer() : createTlsServer(tls)
  server.maxConnections = CLIENTS_MAX
  return server
}

async function listen(server: Server, { path, port, host = '127.0.0.1' }: ServerAddress): Promise<void> {
  try {
    await listenAt(server, path === undefined ? { port: port as number, host } : { path })
  } catch (error) {
    if (path === undefined || (error as NodeJS.ErrnoException).code !== 'EADDRINUSE' || !(await isAbandoned(path)))
      throw new MeshError(
        'ERR_MESH_LISTEN',
        `The server cannot listen on ${path ?? `${host}:${port}`}: ${(error as Error).message}. Give it another address.`,
        { cause: error }
      )
    // The process that made the file has crashed.
    await unlink(path)
    await listenAt(server, { path })
  }
}

async function listenAt(server: Server, where: ListenOptions): Promise<void> {
  // The umask creates the file with the right mode. With a later `chmod`, others could connect in between.
  const mask = where.path === undefined ? undefined : process.umask(ONLY_OWNER)
  try {
    // Without `exclusive`, a worker of node:cluster would have its parent create the file.
    server.listen({ ...where, exclusive: true })
  } finally {
    if (mask !== undefined) process.umask(mask)
  }
  await once(server, 'listening')
}

/** True for the socket file of a process that has exited. Any other file is left alone. */
async function isAbandoned(path: string): Promise<boolean> {
  if (!(await lstat(path)).isSocket()) return false
  const socket = connect(path)
  try {
    await once(socket, 'connect')
    return false
  } catch {
    return true
  } finally {
    socket.destroy()
  }
}

/** The address as clients write it. */
function addressOf(server: Server): string {
  const address = server.address() as AddressInfo | string
  if (typeof address === 'string') return address
  return address.family === 'IPv6' ? `[${address.address}]:${address.port}` : `${address.address}:${address.port}`
}
