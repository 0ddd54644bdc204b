/**
 * `cachemesh/socket.io`: a Socket.IO adapter that connects the servers of all processes through a topic.
 *
 *   const io = new Server(httpServer, { adapter: createAdapter(mesh) })
 *
 * Socket.IO creates one adapter for each namespace, and its `ClusterAdapter` turns calls into messages. The adapters of
 * one server share a `Router`, which exchanges these messages with the other servers.
 */
import {
  type Adapter,
  type BroadcastOptions,
  ClusterAdapter,
  type ClusterMessage,
  type ClusterResponse
} from 'socket.io-adapter'
import type { Mesh } from '../index.ts'
import { checkMesh } from './shared/check-mesh.ts'
import { NO_ANSWER } from './socket.io/requests.ts'
import { type LocalNamespace, Router } from './socket.io/router.ts'

export interface AdapterOptions {
  /** The name of the topic. Give each application in a mesh its own. Default 'socket.io'. */
  readonly name?: string | undefined
}

/** The parts of a Socket.IO namespace that the adapter uses. */
interface Namespace {
  readonly name: string
  readonly server: { readonly _opts: { readonly connectionStateRecovery?: unknown } }
  readonly sockets: ReadonlyMap<string, { readonly conn: { close(): void } }>
}

/**
 * Creates the value for the `adapter` option of a Socket.IO server, so that broadcasts reach the clients of all
 * processes. Close the server before you leave the mesh. Connection state recovery is not supported.
 *
 * @example
 * import { createAdapter } from 'cachemesh/socket.io'
 * import { Server } from 'socket.io'
 *
 * const io = new Server(3000, { adapter: createAdapter(mesh) })
 * io.to('lobby').emit('chat', 'Hello from any process')
 */
export function createAdapter(mesh: Mesh, { name = 'socket.io' }: AdapterOptions = {}): typeof Adapter {
  checkMesh(mesh)
  const routers = new WeakMap<Namespace['server'], Router>()
  const routerOf = (server: Namespace['server']): Router => {
    if (server._opts.connectionStateRecovery) throw new TypeError(NO_RECOVERY)
    const router = routers.get(server) ?? new Router(mesh, name)
    routers.set(server, router)
    return router
  }
  return class extends MeshAdapter {
    constructor(namespace: Namespace) {
      super(namespace, routerOf(namespace.server))
    }
  }
}

const NO_RECOVERY =
  'Expected a Socket.IO server without connectionStateRecovery, because the adapter of cachemesh stores no messages. Remove the option, and let clients reload their state when they connect.'

class MeshAdapter extends ClusterAdapter implements LocalNamespace {
  readonly #namespace: Namespace
  readonly #router: Router

  constructor(namespace: Namespace, router: Router) {
    super(namespace)
    this.#namespace = namespace
    this.#router = router
    router.add(namespace.name, this)
  }

  override close(): Promise<void> {
    return this.#router.remove(this.#namespace.name, this)
  }

  override serverCount(): Promise<number> {
    return this.#router.serverCount()
  }

  /** Socket.IO ignores this promise. So a payload that it cannot encode, even one from a client, would end the process. */
  override broadcast(packet: unknown, options: BroadcastOptions): Promise<void> {
    return super.broadcast(packet, options).catch(error => this.#router.reportUnsent(error))
  }

  /** Like `broadcast`, it reports a payload that cannot be encoded. The caller gets its timeout. */
  override broadcastWithAck(...args: Parameters<Adapter['broadcastWithAck']>): void {
    try {
      super.broadcastWithAck(...args)
    } catch (error) {
      this.#router.reportUnsent(error)
    }
  }

  override serverSideEmit(packet: unknown[]): Promise<void> {
    const ack = packet.at(-1)
    if (typeof ack !== 'function') return super.serverSideEmit(packet)
    const isAnswer = (response: unknown): boolean => response !== NO_ANSWER
    const withAnswers = (error: Error | null, responses: unknown[]): void => ack(error, responses.filter(isAnswer))
    return super.serverSideEmit(packet.with(-1, withAnswers))
  }

  receive(message: ClusterMessage): void {
    this.onMessage(message)
  }

  /** Closes the transports, which makes clients reconnect. After `socket.disconnect()`, they would not. */
  closeTransports(): void {
    for (const socket of this.#namespace.sockets.values()) socket.conn.close()
  }

  /** The result is an offset for connection state recovery. */
  protected override async doPublish(message: ClusterMessage): Promise<string> {
    this.#router.publish(message, response => this.onResponse(response))
    return ''
  }

  protected override async doPublishResponse(requester: string, response: ClusterResponse): Promise<void> {
    this.#router.respond(requester, response)
  }
}
