/**
 * Delivers Pub/Sub messages. All servers of a cache share one topic of the mesh, so a message reaches the clients of
 * each server. A server subscribes to the topic only while one of its clients has a subscription.
 *
 * With Redis, a subscriber misses messages only if its connection breaks, and libraries rely on that. So a subscriber that
 * may have missed one is disconnected.
 */
import { performance } from 'node:perf_hooks'
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Topic } from '../../../index.ts'
import { PIECE_BYTES } from '../../server/connection.ts'
import { Turns } from '../../server/turns.ts'
import { checkName } from '../glob.ts'
import { LargeMessage, memoryOf, type Protocol, Push, type Reply, Written } from '../replies.ts'
import { hasSubscribed, type Session, SUBSCRIPTION_KINDS, type SubscriptionKind } from '../session.ts'
import type { Census, Counts, Question } from './census.ts'

/** After this many bytes, publishers wait for the topic to flush. Otherwise it would drop the rest of a burst. */
const FLUSH_EVERY_BYTES = 1024 ** 2
const MESSAGE_OVERHEAD_BYTES = 128
/** With this many bytes undelivered, delivery gets up to `HURRY_MS_MAX` per turn, and local publishers wait. */
const HURRY_BYTES = 8 * 1024 ** 2
const HURRY_MS_MAX = 100
/** Beyond this, messages are dropped and their subscribers disconnected, because remote publishers cannot be paused. */
const WAITING_BYTES_MAX = 32 * 1024 ** 2

/** The name of the channel, and the text. A message of `SPUBLISH` says so. */
export type ChannelMessage = readonly [channel: Uint8Array, text: Uint8Array, kind?: 'shard' | undefined]

type Received = readonly [channel: Buffer, text: Buffer, kind?: 'shard' | undefined]
type Copy = readonly [client: Session, pattern?: string]

export class Channels {
  /** Set until the other processes know that this one listens. A subscription is confirmed only after that. */
  announcing: Promise<void> | undefined
  readonly #topic: Topic<ChannelMessage>
  readonly #census: Census
  /** The clients with any subscription. */
  readonly #clients = new Set<Session>()
  /** Indexes of the clients by name, and of those with a pattern, so that delivery does not scan all clients. */
  readonly #byName: Record<SubscriptionKind, Map<string, Set<Session>>> = {
    channels: new Map(),
    shardChannels: new Map(),
    patterns: new Map()
  }
  readonly #withPatterns = new Set<Session>()
  readonly #arrived: Received[] = []
  /** With `#arrived`, a queue of two stacks; the oldest message is last here. `shift` is slow on a long array. */
  #due: Received[] = []
  readonly #turns = new Turns()
  #turnStartMs = 0
  #waitingBytes = 0
  #deliveredBytes = 0
  /** Empty while this server does not listen. */
  readonly #stops: (() => void)[] = []
  #bytesSinceFlush = 0
  #flushing: Promise<void> | undefined

  /** The topic has the name of the cache. */
  constructor(topic: Topic<ChannelMessage>, census: Census) {
    this.#topic = topic
    this.#census = census
  }

  /** Returns the number of deliveries to clients of this server only, as a node of Redis Cluster does. */
  publish(message: Received): number | Promise<number> {
    const [channel, text] = message
    checkName(channel)
    if (this.#flushing !== undefined) return this.#flushing.then(() => this.publish(message))
    this.#topic.publish(message)
    this.#bytesSinceFlush += channel.length + text.length + MESSAGE_OVERHEAD_BYTES
    if (this.#bytesSinceFlush >= FLUSH_EVERY_BYTES) this.#flushing = this.#flush()
    return this.#copiesOf(message).length
  }

  async #flush(): Promise<void> {
    await this.#topic.flush()
    // Wait only for the messages received so far. Otherwise remote publishers could block the local ones for ever.
    const receivedBytes = this.#deliveredBytes + this.#waitingBytes
    while (this.#waitingBytes >= HURRY_BYTES && this.#deliveredBytes < receivedBytes) await nextTurn()
    this.#bytesSinceFlush = 0
    this.#flushing = undefined
  }

  /**
   * Updates the indexes after a client has changed its subscriptions, or has disconnected. Its commands may still run
   * after a disconnect. `changed` includes all names that it has subscribed to or unsubscribed from.
   */
  update(client: Session, changed: readonly string[]): void {
    const isConnected = client.databases.clients.has(client)
    for (const kind of SUBSCRIPTION_KINDS) {
      const byName = this.#byName[kind]
      for (const name of changed) {
        const clients = byName.get(name)
        if (isConnected && client[kind].has(name)) byName.set(name, (clients ?? new Set<Session>()).add(client))
        else if (clients?.delete(client) && clients.size === 0) byName.delete(name)
      }
    }
    if (isConnected && client.patterns.size > 0) this.#withPatterns.add(client)
    else this.#withPatterns.delete(client)
    if (isConnected && hasSubscribed(client)) this.#clients.add(client)
    else this.#clients.delete(client)
    if (this.#clients.size === 0) for (const stop of this.#stops.splice(0)) stop()
    else if (this.#stops.length === 0) this.#listen()
  }

  /** The client has disconnected. */
  remove(client: Session): void {
    this.update(
      client,
      SUBSCRIPTION_KINDS.flatMap(kind => [...client[kind].keys()])
    )
  }

  #listen(): void {
    const topic = this.#topic
    this.#stops.push(
      topic.subscribe(([channel, text, kind]) => this.#receive([Buffer.from(channel), Buffer.from(text), kind])),
      topic.onGap(() => {
        for (const client of this.#clients) client.cutOff('gap')
      }),
      this.#census.add({ cache: topic.name, clientsBy: kind => this.#byName[kind] })
    )
    const announcing = topic.flush().then(() => {
      if (this.announcing === announcing) this.announcing = undefined
    })
    this.announcing = announcing
  }

  /**
   * Queues a message, and delivers the queue in time slices. Thousands of messages may arrive in one turn, and each may
   * have hundreds of subscribers.
   */
  async #receive(message: Received): Promise<void> {
    if (this.#waitingBytes >= WAITING_BYTES_MAX) {
      for (const [client] of this.#copiesOf(message)) client.cutOff('burst')
      return
    }
    const isDelivering = this.#waitingBytes > 0
    this.#waitingBytes += memoryOfMessage(message)
    this.#arrived.push(message)
    if (isDelivering) return
    while (this.#waitingBytes > 0) {
      const hurries = this.#waitingBytes >= HURRY_BYTES && performance.now() - this.#turnStartMs < HURRY_MS_MAX
      if (this.#turns.shouldYield && !hurries) {
        await this.#turns.next()
        this.#turnStartMs = performance.now()
      }
      if (this.#due.length === 0) this.#due = this.#arrived.splice(0).reverse()
      const first = this.#due.pop() as Received
      const bytes = memoryOfMessage(first)
      this.#waitingBytes -= bytes
      this.#deliveredBytes += bytes
      this.#deliver(first)
    }
  }

  /** Encodes a message once for each protocol and pattern. Encoding it for each of hundreds of clients would block. */
  #deliver(message: Received): void {
    const forms = { 2: new Map<string | undefined, Reply>(), 3: new Map<string | undefined, Reply>() }
    for (const [client, pattern] of this.#copiesOf(message)) {
      let form = forms[client.protocol].get(pattern)
      if (form === undefined) {
        form = formOf(message, pattern, client.protocol)
        forms[client.protocol].set(pattern, form)
      }
      client.push(form)
    }
  }

  mayHaveMoreFor(client: Session): boolean {
    return this.#waitingBytes > 0 && this.#clients.has(client)
  }

  /** Counts the subscribers of all servers of the cache. */
  count(question: Omit<Question, 'cache'>): Promise<Counts> {
    return this.#census.count({ ...question, cache: this.#topic.name })
  }

  /** A client gets a message once for its channel, and once for each pattern. No pattern matches a shard channel. */
  #copiesOf([channel, , kind]: Received): Copy[] {
    const clients = this.#byName[kind === 'shard' ? 'shardChannels' : 'channels'].get(channel.toString('latin1'))
    const copies = [...(clients ?? [])].map((client): Copy => [client])
    if (kind === 'shard') return copies
    for (const client of this.#withPatterns)
      for (const [pattern, matches] of client.patterns) if (matches(channel)) copies.push([client, pattern])
    return copies
  }
}

/** The message as a client gets it through this pattern, or through its channel. */
function formOf([channel, text, kind]: Received, pattern: string | undefined, protocol: Protocol): Reply {
  const word = kind === 'shard' ? 'smessage' : 'message'
  const names = pattern === undefined ? [word, channel] : ['pmessage', Buffer.from(pattern, 'latin1'), channel]
  if (text.length >= PIECE_BYTES) return new LargeMessage(names, text, protocol)
  return new Written(new Push([[...names, text]]), protocol)
}

function memoryOfMessage([channel, text]: Received): number {
  return memoryOf([channel, text])
}
