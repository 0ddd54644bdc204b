/**
 * `PUBLISH` and `SUBSCRIBE`. All servers of a cache share one topic of the mesh, so a message reaches the clients of each
 * server. A server listens to it only while one of its clients has subscribed.
 */
import { performance } from 'node:perf_hooks'
import { setImmediate as nextTurn } from 'node:timers/promises'
import type { Topic } from '../../index.ts'
import { Turns } from '../server/turns.ts'
import { checkName, matcherOf } from './glob.ts'
import { memoryOf, Push, Refusal, type Reply, Written } from './replies.ts'
import { type Answer, type Request, type Session, wordOf } from './session.ts'

/** The names that one client may have. Each message is compared with all patterns. */
const NAMES_MAX = { channels: 2 ** 16, patterns: 1_024 } as const
/** All patterns of one client together. Each byte takes some microseconds to prepare. */
const PATTERNS_BYTES_MAX = 16 * 1024
/** After so many bytes, publishers wait until the topic has sent them. Otherwise it would drop the rest of a burst. */
const FLUSH_EVERY_BYTES = 1024 ** 2
const MESSAGE_OVERHEAD_BYTES = 128
/** While so many bytes of messages wait, they get more time in each turn, and the publishers of this server wait. */
const HURRY_BYTES = 8 * 1024 ** 2
const HURRY_MS_MAX = 100
/** More messages are dropped, because other processes go on publishing. */
const WAITING_BYTES_MAX = 32 * 1024 ** 2

/** The name of the channel, and the text. */
export type ChannelMessage = readonly [channel: Uint8Array, text: Uint8Array]

type Heard = readonly [channel: Buffer, text: Buffer]
type Copy = readonly [client: Session, pattern?: string]

export class Channels {
  readonly #topic: Topic<ChannelMessage>
  readonly #onDrop: () => void
  /** The clients with a channel or a pattern. */
  readonly #clients = new Set<Session>()
  /** The clients of each channel, and those with a pattern. So a message does not look at all other clients. */
  readonly #byChannel = new Map<string, Set<Session>>()
  readonly #withPatterns = new Set<Session>()
  readonly #arrived: Heard[] = []
  /** Older messages, the oldest last. `shift` would move all items of a long list. */
  #due: Heard[] = []
  readonly #turns = new Turns()
  #turnStartMs = 0
  #waitingBytes = 0
  #deliveredBytes = 0
  #stop: (() => void) | undefined
  #bytesSinceFlush = 0
  #flushing: Promise<void> | undefined

  constructor(topic: Topic<ChannelMessage>, onDrop: () => void) {
    this.#topic = topic
    this.#onDrop = onDrop
  }

  /** Returns how often the clients of this server get the message. */
  publish(channel: Buffer, text: Buffer): number | Promise<number> {
    checkName(channel)
    if (this.#flushing !== undefined) return this.#flushing.then(() => this.publish(channel, text))
    this.#topic.publish([channel, text])
    this.#bytesSinceFlush += channel.length + text.length + MESSAGE_OVERHEAD_BYTES
    if (this.#bytesSinceFlush >= FLUSH_EVERY_BYTES) this.#flushing = this.#flush()
    return this.#copiesOf(channel).length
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
   * The client has other channels or patterns now, or has disconnected. Its commands may still run after that.
   * `changed` has at least the channels that it has subscribed to or unsubscribed from.
   */
  update(client: Session, changed: Iterable<string>): void {
    const isConnected = client.databases.clients.has(client)
    for (const name of changed) {
      const clients = this.#byChannel.get(name) ?? new Set()
      if (isConnected && client.channels.has(name)) this.#byChannel.set(name, clients.add(client))
      else if (clients.delete(client) && clients.size === 0) this.#byChannel.delete(name)
    }
    if (isConnected && client.patterns.size > 0) this.#withPatterns.add(client)
    else this.#withPatterns.delete(client)
    if (isConnected && client.channels.size + client.patterns.size > 0) this.#clients.add(client)
    else this.#clients.delete(client)
    if (this.#clients.size === 0) {
      this.#stop?.()
      this.#stop = undefined
    } else this.#stop ??= this.#topic.on(([channel, text]) => this.#hear([Buffer.from(channel), Buffer.from(text)]))
  }

  /** Thousands of messages may come in one turn, and each may have hundreds of clients. */
  async #hear(message: Heard): Promise<void> {
    if (this.#waitingBytes >= WAITING_BYTES_MAX) return this.#onDrop()
    const isDelivering = this.#waitingBytes > 0
    this.#waitingBytes += memoryOf(message)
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
      const bytes = memoryOf(first)
      this.#waitingBytes -= bytes
      this.#deliveredBytes += bytes
      this.#deliver(...first)
    }
  }

  /** Each form of a message is written once. Writing it for each of some hundred clients would hold up the process. */
  #deliver(channel: Buffer, text: Buffer): void {
    const forms = { 2: new Map<string | undefined, Written>(), 3: new Map<string | undefined, Written>() }
    for (const [client, pattern] of this.#copiesOf(channel)) {
      let written = forms[client.protocol].get(pattern)
      if (written === undefined) {
        const head = pattern === undefined ? ['message'] : ['pmessage', Buffer.from(pattern, 'latin1')]
        written = new Written(new Push([[...head, channel, text]]), client.protocol)
        forms[client.protocol].set(pattern, written)
      }
      client.push(written)
    }
  }

  mayHaveMoreFor(client: Session): boolean {
    return this.#waitingBytes > 0 && this.#clients.has(client)
  }

  /** The names that the clients of this server have subscribed to, once for each client. */
  namesOf(group: 'channels' | 'patterns'): string[] {
    return [...this.#clients].flatMap(client => [...client[group].keys()])
  }

  /** A client gets a message once for its channel, and once for each pattern. */
  #copiesOf(channel: Buffer): Copy[] {
    const copies = [...(this.#byChannel.get(channel.toString('latin1')) ?? [])].map((client): Copy => [client])
    for (const client of this.#withPatterns)
      for (const [pattern, matches] of client.patterns) if (matches(channel)) copies.push([client, pattern])
    return copies
  }
}

export function publish({ databases }: Session, [, channel, text]: Request): Answer {
  return databases.channels.publish(channel as Buffer, text as Buffer)
}

/** `PUBSUB`. Like `PUBLISH`, it knows only the clients of this server. */
export function describeChannels({ databases }: Session, [, action, ...given]: Request): Reply {
  const word = wordOf(action)
  if (word === 'NUMPAT' && given.length === 0) return new Set(databases.channels.namesOf('patterns')).size
  const names = databases.channels.namesOf('channels')
  if (word === 'NUMSUB') {
    const counts = new Map<string, number>()
    for (const name of names) counts.set(name, (counts.get(name) ?? 0) + 1)
    return given.flatMap(channel => [channel, counts.get(channel.toString('latin1')) ?? 0])
  }
  if (word !== 'CHANNELS' || given.length > 1) throw new Refusal(`ERR unknown subcommand '${action}'. Try PUBSUB HELP.`)
  const isWanted = matcherOf(given[0] ?? Buffer.from('*'))
  return [...new Set(names)].map(name => Buffer.from(name, 'latin1')).filter(isWanted)
}

/** `SUBSCRIBE` and `PSUBSCRIBE` confirm each name with a message of its own. */
export function subscribe(session: Session, [command, ...names]: Request): Reply {
  const word = wordOf(command).toLowerCase()
  const group = word === 'subscribe' ? 'channels' : 'patterns'
  if (session[group].size + names.length > NAMES_MAX[group])
    throw new Refusal(`ERR a client may have ${NAMES_MAX[group]} ${group}. Use another connection for more.`)
  names.forEach(checkName)
  const patterns = group === 'patterns' ? [...session.patterns.keys(), ...names] : []
  if (patterns.reduce((sum, { length }) => sum + length, 0) > PATTERNS_BYTES_MAX)
    throw new Refusal(
      `ERR the patterns of a client may have ${PATTERNS_BYTES_MAX} bytes. Use another connection for more.`
    )
  const confirmed = names.map(name => {
    const text = name.toString('latin1')
    if (!session[group].has(text)) session.subscribedBytes += memoryOfName(group, name)
    if (group === 'channels') session.channels.add(text)
    else session.patterns.set(text, matcherOf(name))
    return [word, name, session.channels.size + session.patterns.size]
  })
  session.databases.channels.update(session, textsOf(names))
  return new Push(confirmed)
}

/** Without names, it unsubscribes from all channels or all patterns. */
export function unsubscribe(session: Session, [command, ...names]: Request): Reply {
  const word = wordOf(command).toLowerCase()
  const group = word === 'unsubscribe' ? 'channels' : 'patterns'
  const ended = names.length > 0 ? names : [...session[group].keys()].map(name => Buffer.from(name, 'latin1'))
  const confirmed = (ended.length > 0 ? ended : [null]).map(name => {
    if (name !== null && session[group].delete(name.toString('latin1')))
      session.subscribedBytes -= memoryOfName(group, name)
    return [word, name, session.channels.size + session.patterns.size]
  })
  session.databases.channels.update(session, textsOf(ended))
  return new Push(confirmed)
}

/** A channel has a set of clients, and a pattern has a table of bits (`glob.ts`). */
function memoryOfName(group: 'channels' | 'patterns', { length }: Buffer): number {
  return group === 'channels' ? 256 + 2 * length : 2_048 + 32 * length
}

function textsOf(names: readonly Buffer[]): string[] {
  return names.map(name => name.toString('latin1'))
}
