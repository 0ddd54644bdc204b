/**
 * The open requests of this server: fetches of sockets, and emits with an acknowledgement.
 *
 * `ClusterAdapter` only counts responses. If a server started meanwhile, it would finish early with a wrong result, and if
 * one stopped, it would time out. So each request remembers the servers that were counted. Responses of others are
 * ignored, and a server that cannot answer gets an empty response in its name.
 */
import { type ClusterMessage, type ClusterResponse, MessageType } from 'socket.io-adapter'

/** The empty response to `serverSideEmit`. The adapter removes it from the results. */
export const NO_ANSWER = Symbol('no answer')
/** The same as in `ClusterAdapter`. */
const DEFAULT_TIMEOUT_MS = 5_000

export type Request = Extract<ClusterMessage, { data: { requestId?: string } }> & { data: { requestId: string } }
export type OnResponse = (response: ClusterResponse) => void

interface OpenRequest {
  readonly request: Request
  readonly onResponse: OnResponse
  /** For each counted server, whether it has responded. Right after the start, they are not known yet. */
  readonly responded: Promise<Map<string, boolean>>
}

export function isRequest(message: ClusterMessage): message is Request {
  return 'data' in message && 'requestId' in message.data
}

export class Requests {
  readonly #open = new Map<string, OpenRequest>()

  open(request: Request, servers: Promise<string[]>, onResponse: OnResponse): void {
    const { data } = request
    const responded = servers.then(ids => new Map(ids.map(id => [id, false])))
    this.#open.set(data.requestId, { request, onResponse, responded })
    const timeoutMs = ('opts' in data && data.opts.flags?.timeout) || DEFAULT_TIMEOUT_MS
    setTimeout(() => this.#open.delete(data.requestId), timeoutMs).unref()
  }

  async receive(server: string, response: ClusterResponse): Promise<void> {
    const open = this.#open.get(response.data.requestId)
    if (open === undefined) return
    const responded = await open.responded
    // A server responds to a broadcast with the number of its clients, and then with the acknowledgement of each.
    const isFollowUp = response.type === MessageType.BROADCAST_ACK
    if (responded.get(server) !== isFollowUp) return
    responded.set(server, true)
    open.onResponse(response)
  }

  /** Stops waiting for the server in one request. */
  async skip(server: string, requestId: string): Promise<void> {
    const open = this.#open.get(requestId)
    if (open !== undefined) await this.receive(server, emptyResponse(server, open.request))
  }

  /** Stops waiting for the server in all requests. */
  async skipServer(server: string): Promise<void> {
    await Promise.all([...this.#open.keys()].map(requestId => this.skip(server, requestId)))
  }

  /** Stops waiting for anybody, because this server receives nothing any more. */
  async skipAll(): Promise<void> {
    for (const [requestId, { responded }] of this.#open)
      for (const server of (await responded).keys()) await this.skip(server, requestId)
  }
}

function emptyResponse(uid: string, { type, nsp, data: { requestId } }: Request): ClusterResponse {
  switch (type) {
    case MessageType.BROADCAST:
      return { uid, nsp, type: MessageType.BROADCAST_CLIENT_COUNT, data: { requestId, clientCount: 0 } }
    case MessageType.FETCH_SOCKETS:
      return { uid, nsp, type: MessageType.FETCH_SOCKETS_RESPONSE, data: { requestId, sockets: [] } }
    case MessageType.SERVER_SIDE_EMIT:
      return { uid, nsp, type: MessageType.SERVER_SIDE_EMIT_RESPONSE, data: { requestId, packet: NO_ANSWER } }
  }
}
