/**
 * Carries the messages of channels. All servers of a cache share one topic of the mesh, so a message reaches the clients of
 * each server. A server listens to it only while one of its clients has subscribed.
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

/** After so many bytes, publishers wait until the topic has sent them. Otherwise it would drop the rest of a burst. */
const FLUSH_EVERY_BYTES = 1024 ** 2
const MESSAGE_OVERHEAD_BYTES = 128
/** While so many bytes of messages wait, they get more time in each turn, and the publishers of this server wait. */
const HURRY_BYTES = 8 * 1024 ** 2
const HURRY_MS_MAX = 100
/** More messages are dropped and their subscribers disconnected, because other processes go on publishing. */
const WAITING_BYTES_MAX = 32 * 1024 ** 2

/** The name of the channel, and the text. A message of `SPUBLISH` says so. */
export type ChannelMessage = readonly [channel: Uint8Array, text: Uint8Array, kind?: 'shard' | undefined]

type Heard = readonly [channel: Buffer, text: Buffer, kind?: 'shard' | undefined]
type Copy = readonly [client: Session, pattern?: string]

export class Channels {
  /** Set until the other processes know that this one listens. A subscription is confirmed only after that. */
  announcing: Promise<void> | undefined
  readonly #topic: Topic<ChannelMessage>
  readonly #census: Census
  /** The clients with any subscription. */
  readonly #clients = new Set<Session>()
  /** The clients by name, and those with a pattern. So a message does not look at all other clients. */
  readonly #byName: Record<SubscriptionKind, Map<string, Set<Session>>> = {
    channels: new Map(),
    shardChannels: new Map(),
    patterns: new Map()
  }
  readonly #withPatterns = new Set<Session>()
  readonly #arrived: Heard[] = []
  /** Older messages, the oldest last. `shift` would move all items of a long list. */
  #due: Heard[] = []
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

  /** Returns how often the clients of this server get the message, as a node of Redis Cluster does. */
  publish(message: Heard): number | Promise<number> {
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
    // Later messages of other processes must not hold the publishers for ever.
    const heardBytes = this.#deliveredBytes + this.#waitingBytes
    while (this.#waitingBytes >= HURRY_BYTES && this.#deliveredBytes < heardBytes) await nextTurn()
    this.#bytesSinceFlush = 0
    this.#flushing = undefined
  }

  /**
   * The client has other subscriptions now, or has disconnected. Its commands may still run after that.
   * `changed` has at least the names that it has subscribed to or unsubscribed from.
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
      topic.on(([channel, text, kind]) => this.#hear([Buffer.from(channel), Buffer.from(text), kind])),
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

  /** Thousands of messages may come in one turn, and each may have hundreds of clients. */
  async #hear(message: Heard): Promise<void> {
    if (this.#waitingBytes >= WAITING_BYTES_MAX) {
      for (const [client] of this.#copiesOf(message)) client.cutOff('burst')
      return
    }
    const isDelivering = this.#waitingBytes > 0
    this.#waitingBytes += memoryOfHeard(message)
    this.#arrived.push(message)
    if (isDelivering) return
    while (this.#waitingBytes > 0) {
      const hurries = this.#waitingBytes >= HURRY_BYTES && performance.now() - this.#turnStartMs < HURRY_MS_MAX
      if (this.#turns.isOver && !hurries) {
        await this.#turns.next()
        this.#turnStartMs = performance.now()
      }
      if (this.#due.length === 0) this.#due = this.#arrived.splice(0).reverse()
      const first = this.#due.pop() as Heard
      const bytes = memoryOfHeard(first)
      this.#waitingBytes -= bytes
      this.#deliveredBytes += bytes
      this.#deliver(first)
    }
  }

  /** Each form of a message is written once. Writing it for each of some hundred clients would hold up the process. */
  #deliver(message: Heard): void {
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
  #copiesOf([channel, , kind]: Heard): Copy[] {
    const clients = this.#byName[kind === 'shard' ? 'shardChannels' : 'channels'].get(channel.toString('latin1'))
    const copies = [...(clients ?? [])].map((client): Copy => [client])
    if (kind === 'shard') return copies
    for (const client of this.#withPatterns)
      for (const [pattern, matches] of client.patterns) if (matches(channel)) copies.push([client, pattern])
    return copies
  }
}

/** The message as a client gets it through this pattern, or through its channel. */
function formOf([channel, text, kind]: Heard, pattern: string | undefined, protocol: Protocol): Reply {
  const word = kind === 'shard' ? 'smessage' : 'message'
  const names = pattern === undefined ? [word, channel] : ['pmessage', Buffer.from(pattern, 'latin1'), channel]
  if (text.length >= PIECE_BYTES) return new LargeMessage(names, text, protocol)
  return new Written(new Push([[...names, text]]), protocol)
}

function memoryOfHeard([channel, text]: Heard): number {
  return memoryOf([channel, text])
}
