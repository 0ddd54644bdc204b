/**
 * Connects the namespaces of one Socket.IO server with those of the other servers.
 *
 * All namespaces share one topic, so the messages of a server stay in order, and clients may create any number of dynamic
 * namespaces. The servers are the members that subscribe to this topic, so there are no heartbeats. A server that lacks a
 * namespace declines its requests, so the count is right from the moment a namespace is created.
 */
import type { ClusterMessage, ClusterResponse } from 'socket.io-adapter'
import type { Member, Mesh, Topic } from '../../index.ts'
import { byteLengthOf, decode, type Encoded, encode } from './encoding.ts'
import { Outbox } from './outbox.ts'
import { isRequest, type OnResponse, Requests } from './requests.ts'

/** Leaves room for the rest of a batch in one message of a topic. */
const MESSAGE_BYTES_MAX = 14_000_000

/** The adapter of one namespace, as the router sees it. */
export interface LocalNamespace {
  receive(message: ClusterMessage): void
  closeTransports(): void
}

/**
 * A message of the topic is a list of frames. `to` is the id of a member; a frame without it is for all. Two releases run
 * side by side during a deploy, so extend this format and never change it.
 */
type Frame = { readonly to?: string } & (
  | ({ readonly type: 'message' | 'response' } & Encoded)
  | { readonly type: 'decline'; readonly requestId: string }
  | { readonly type: 'close' }
)

export class Router {
  readonly #mesh: Mesh
  readonly #topic: Topic<readonly Frame[]>
  readonly #namespaces = new Map<string, LocalNamespace>()
  readonly #requests = new Requests()
  readonly #outbox = new Outbox<Frame>(frames => this.#publishBatch(frames))
  readonly #subscriptions: (() => void)[]
  /** A member that has just started may not know the subscriptions of the others yet. */
  readonly #started: Promise<void>
  #isClosed = false

  constructor(mesh: Mesh, name: string) {
    this.#mesh = mesh
    this.#topic = mesh.topic(name)
    if (this.#topic.subscribers().some(({ self }) => self)) throw nameInUse(name)
    this.#subscriptions = [
      this.#topic.subscribe((frames, from) => this.#receiveBatch(frames, from)),
      this.#topic.onGap(() => this.#reconnectClients()),
      mesh.on('leave', ({ id }) => this.#requests.skipServer(id))
    ]
    this.#started = this.#topic.flush()
  }

  add(name: string, namespace: LocalNamespace): void {
    this.#namespaces.set(name, namespace)
  }

  /** The main namespace lives as long as its server. So if none is left, the server has closed. */
  async remove(name: string, namespace: LocalNamespace): Promise<void> {
    if (this.#namespaces.get(name) !== namespace) return
    this.#namespaces.delete(name)
    if (this.#namespaces.size > 0) return
    this.#isClosed = true
    for (const unsubscribe of this.#subscriptions) unsubscribe()
    this.#outbox.add({ type: 'close' })
    this.#outbox.flush()
    await Promise.all([this.#requests.skipAll(), this.#topic.flush()])
  }

  async serverCount(): Promise<number> {
    return 1 + (await this.#otherServers()).length
  }

  publish(message: ClusterMessage, onResponse: OnResponse): void {
    if (isRequest(message)) this.#requests.open(message, this.#otherServers(), onResponse)
    this.#send({ type: 'message' }, message)
  }

  respond(requester: string, response: ClusterResponse): void {
    this.#send({ type: 'response', to: requester }, response)
  }

  reportUnsent(error: unknown): void {
    const reason = error instanceof Error ? error.message : String(error)
    this.#mesh.warn('CACHEMESH_SOCKET_IO_UNSENT', `Socket.IO could not send a message: ${reason}`, 'unsent')
  }

  async #otherServers(): Promise<string[]> {
    await this.#started
    return this.#isClosed ? [] : this.#topic.subscribers().flatMap(({ id, self }) => (self ? [] : [id]))
  }

  #send(header: { type: 'message' | 'response'; to?: string }, message: ClusterMessage | ClusterResponse): void {
    try {
      // The receiver addresses its response to `uid`.
      const encoded = encode({ ...message, uid: this.#mesh.id })
      const bytes = byteLengthOf(encoded)
      if (bytes > MESSAGE_BYTES_MAX) throw tooLarge(bytes)
      this.#outbox.add({ ...header, ...encoded }, bytes)
    } catch (error) {
      this.reportUnsent(error)
    }
  }

  #publishBatch(frames: readonly Frame[]): void {
    try {
      this.#topic.publish(frames)
    } catch (error) {
      this.reportUnsent(error)
    }
  }

  /** If a listener of the application throws, the other frames are still delivered, and the mesh logs the error. */
  #receiveBatch(frames: readonly Frame[], from: Member): Promise<unknown> | undefined {
    return from.self ? undefined : Promise.all(frames.map(frame => this.#receive(frame, from.id)))
  }

  async #receive(frame: Frame, from: string): Promise<void> {
    if (frame.to !== undefined && frame.to !== this.#mesh.id) return
    switch (frame.type) {
      case 'message':
        return this.#deliver(decode(frame) as ClusterMessage)
      case 'response':
        return this.#requests.receive(from, decode(frame) as ClusterResponse)
      case 'decline':
        return this.#requests.skip(from, frame.requestId)
      case 'close':
        return this.#requests.skipServer(from)
    }
  }

  #deliver(message: ClusterMessage): void {
    const namespace = this.#namespaces.get(message.nsp)
    if (namespace !== undefined) namespace.receive(message)
    else if (isRequest(message))
      this.#outbox.add({ type: 'decline', to: message.uid, requestId: message.data.requestId })
  }

  /** A client cannot know that it has missed a message, but applications reload their state after a reconnect. */
  #reconnectClients(): void {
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

function nameInUse(name: string): TypeError {
  return new TypeError(
    `Expected one Socket.IO server for the topic '${name}' in this process, but the topic has a listener already. Close the other server first, or write createAdapter(mesh, { name: 'another' }).`
  )
}
