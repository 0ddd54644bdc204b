/**
 * Connects the namespaces of one Socket.IO server with those of the other servers.
 *
 * All namespaces share one topic, so the messages of a server stay in order, and clients may create any number of dynamic
 * namespaces. Servers are counted as a whole, and one that lacks a namespace declines its requests. So the count is right
 * from the moment a namespace is created.
 */
import { randomBytes } from 'node:crypto'
import type { ClusterMessage, ClusterResponse } from 'socket.io-adapter'
import type { Member, Mesh, Topic } from '../../index.ts'
import { byteLengthOf, decode, type Encoded, encode } from './encoding.ts'
import { Outbox } from './outbox.ts'
import { Peers } from './peers.ts'
import { isRequest, type OnResponse, Requests } from './requests.ts'

/** Leaves room for the rest of a batch in one message of a topic. */
const MESSAGE_BYTES_MAX = 14_000_000

/** The adapter of one namespace, as the router sees it. */
export interface LocalNamespace {
  receive(message: ClusterMessage): void
  closeTransports(): void
}

/** What travels on the topic. Two releases run side by side during a deploy, so extend it and never change it. */
interface Batch {
  /** The id of the sending server. */
  readonly from: string
  readonly frames: readonly Frame[]
}

/** A frame without `to` is for all servers. */
type Frame = { readonly to?: string } & (
  | ({ readonly type: 'message' | 'response' } & Encoded)
  | { readonly type: 'decline'; readonly requestId: string }
  | { readonly type: 'announce'; readonly known: readonly string[] }
  | { readonly type: 'close' }
)

export class Router {
  readonly #id = randomBytes(8).toString('base64url')
  readonly #mesh: Mesh
  readonly #topic: Topic<Batch>
  readonly #namespaces = new Map<string, LocalNamespace>()
  readonly #requests = new Requests()
  readonly #outbox = new Outbox<Frame>(frames => this.#publishBatch(frames))
  readonly #peers: Peers
  readonly #subscriptions: (() => void)[]

  constructor(mesh: Mesh, name: string) {
    this.#mesh = mesh
    this.#topic = mesh.topic(name)
    this.#peers = new Peers({
      mesh,
      self: this.#id,
      announce: known => this.#outbox.add({ type: 'announce', known }),
      onGone: server => void this.#requests.skipAll(server)
    })
    this.#subscriptions = [
      this.#topic.on((batch, member) => this.#receiveBatch(batch, member)),
      this.#topic.onGap(() => this.#recoverFromGap()),
      mesh.on('join', () => this.#peers.announce()),
      mesh.on('leave', ({ id }) => this.#peers.removeMember(id))
    ]
    this.#peers.discover()
  }

  add(name: string, namespace: LocalNamespace): void {
    this.#namespaces.set(name, namespace)
  }

  /** The main namespace lives as long as its server. So if none is left, the server has closed. */
  async remove(name: string, namespace: LocalNamespace): Promise<void> {
    if (this.#namespaces.get(name) !== namespace) return
    this.#namespaces.delete(name)
    if (this.#namespaces.size > 0) return
    for (const unsubscribe of this.#subscriptions) unsubscribe()
    this.#peers.close()
    this.#outbox.add({ type: 'close' })
    this.#outbox.flush()
    await this.#topic.flush()
  }

  async serverCount(): Promise<number> {
    return 1 + (await this.#peers.list()).length
  }

  publish(message: ClusterMessage, onResponse: OnResponse): void {
    if (isRequest(message)) this.#requests.open(message, this.#peers.list(), onResponse)
    this.#send({ type: 'message' }, message)
  }

  respond(requester: string, response: ClusterResponse): void {
    this.#send({ type: 'response', to: requester }, response)
  }

  reportUnsent(error: unknown): void {
    const reason = error instanceof Error ? error.message : String(error)
    this.#mesh.warn('CACHEMESH_SOCKET_IO_UNSENT', `Socket.IO could not send a message: ${reason}`, 'unsent')
  }

  #send(header: { type: 'message' | 'response'; to?: string }, message: ClusterMessage | ClusterResponse): void {
    try {
      // The receiver addresses its response to `uid`.
      const encoded = encode({ ...message, uid: this.#id })
      const bytes = byteLengthOf(encoded)
      if (bytes > MESSAGE_BYTES_MAX) throw tooLarge(bytes)
      this.#outbox.add({ ...header, ...encoded }, bytes)
    } catch (error) {
      this.reportUnsent(error)
    }
  }

  #publishBatch(frames: readonly Frame[]): void {
    try {
      this.#topic.publish({ from: this.#id, frames })
    } catch (error) {
      this.reportUnsent(error)
    }
  }

  /** If a listener of the application throws, the other frames are still delivered, and the mesh logs the error. */
  #receiveBatch({ from, frames }: Batch, member: Member): Promise<unknown> | undefined {
    if (from === this.#id) return undefined
    return Promise.all(frames.map(frame => this.#receive(frame, from, member)))
  }

  async #receive(frame: Frame, from: string, member: Member): Promise<void> {
    if (frame.to !== undefined && frame.to !== this.#id) return
    switch (frame.type) {
      case 'message':
        return this.#deliver(decode(frame) as ClusterMessage)
      case 'response':
        return this.#requests.receive(from, decode(frame) as ClusterResponse)
      case 'decline':
        return this.#requests.skip(from, frame.requestId)
      case 'announce':
        return this.#peers.onAnnouncement(from, member.id, frame.known)
      case 'close':
        return this.#peers.remove(from)
    }
  }

  #deliver(message: ClusterMessage): void {
    const namespace = this.#namespaces.get(message.nsp)
    if (namespace !== undefined) namespace.receive(message)
    else if (isRequest(message))
      this.#outbox.add({ type: 'decline', to: message.uid, requestId: message.data.requestId })
  }

  /**
   * A client cannot know that it has missed a message, but applications reload their state after a reconnect. The lost
   * messages may also have told of servers that have started or closed.
   */
  #recoverFromGap(): void {
    this.#peers.discover()
    this.#mesh.warn('CACHEMESH_SOCKET_IO_GAP', GAP)
    for (const namespace of this.#namespaces.values()) namespace.closeTransports()
  }
}

const GAP =
  'This Socket.IO server may have missed messages of other servers. It has closed the connections of its clients, which reconnect by themselves.'

function tooLarge(bytes: number): RangeError {
  return new RangeError(
    `Expected at most ${MESSAGE_BYTES_MAX} bytes for other servers, got ${bytes}. Put the data into a cache, and emit its key.`
  )
}
