/**
 * Publish and subscribe: messages of applications, sent by gossip and delivered at most once.
 *
 *   publish ─▶ waits until the end of the turn ─▶ a batch of one topic ─┬▶ gossip ─▶ publisher known? batch new?
 *                 │                                                     │              └─▶ listeners in other members
 *                 └─ too many wait: dropped, logged                     └▶ listeners in this member
 *
 * A member also delivers its own messages, in a later turn and decoded like all others. So an application behaves the
 * same in one process as in five. A listener that does not want them checks `from.self`.
 *
 * Each listener gets the member record of the publisher, not only a name. So the receiver must have this very process
 * in its view. It may have left, but not be dead. The name is not proved: any process with the secret of the mesh can
 * write any publisher into its gossip.
 *
 * Not promised: that a message arrives. One that is overtaken by a later one of its publisher and topic is dropped. A
 * member gets only messages that are published while it listens. Members that have just joined may not be in its view yet.
 */

import { LRUCache } from 'lru-cache'
import { defaultCodec } from '../../base/codec/values.ts'
import { MeshError } from '../../base/errors.ts'
import { guarded, tellEach } from '../../base/observe/events.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { MemberRecord } from '../../cluster/membership/view.ts'
import { Gossip, type GossipDeps } from '../../cluster/rpc/gossip.ts'
import { type Published, TOPIC_MESSAGES_MAX, topicGossip } from '../../cluster/rpc/gossip-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'

/** The pause after each round of batches: at least 3 ms, and 1 ms for each 8 KiB. It bounds the traffic to each listener. */
const PAUSE_MS = 3
const BYTES_PER_MS = 8 * 1024
/** A round has one batch for so many waiting topics. So each topic has its turn soon, and a few get large batches. */
const TOPICS_PER_BATCH = 64
const ROUND_BATCHES_MAX = 12
/** Pairs of a process and a topic whose last batch is remembered. Beyond that, the quietest is forgotten. */
const LAST_NUMBERS_MAX = 16_384
/** Topics that one member may listen to. All others remember its topics, and they accept no more than this from it. */
export const LISTENED_MAX = 128

export type TopicsDeps = GossipDeps & Pick<Context, 'self' | 'instanceId' | 'clock' | 'detach' | 'topology'>

type OnMessage = (message: unknown, from: MemberRecord) => unknown

/** Gets each message of a topic, still as bytes. */
type Listener = (message: { readonly bytes: Uint8Array; readonly from: MemberRecord }) => void

/** A topic with listeners in this member. */
interface Listened {
  readonly listeners: Set<Listener>
  readonly stop: Cancel
}

export class Topics {
  readonly #deps: TopicsDeps
  readonly #outgoing = new Outgoing()
  readonly #listened = new Map<string, Listened>()
  /** The number of the last batch of each process and topic. Gossip may double a batch, or deliver it late. */
  readonly #lastNumbers = new LRUCache<string, number>({ maxSize: LAST_NUMBERS_MAX, sizeCalculation: () => 1 })
  #number = 0
  /** Numbers the messages of this member. A new listener does not get those that were published before it. */
  readonly #publishNumbers = new WeakMap<Uint8Array, number>()
  #published = 0
  /** A batch will be sent soon, or the pause after the last one is not over. */
  #isSending = false
  #isStopped = false
  #cancelPause: Cancel = () => {}

  constructor(deps: TopicsDeps) {
    this.#deps = deps
  }

  publish(topic: string, message: Uint8Array): void {
    const { stats, clock, throttledLog } = this.#deps
    this.#publishNumbers.set(message, ++this.#published)
    if (this.#isStopped || !this.#outgoing.add(topic, message)) {
      stats.topicMessagesDroppedTotal++
      if (!this.#isStopped)
        throttledLog.warn(
          { err: 'full', type: 'messages of topics', code: 'CACHEMESH_TOPIC_FULL' },
          `dropped a message of topic '${topic}', because too many wait to be sent; publish less, or await topic.flush() now and then`
        )
      return
    }
    if (this.#isSending) return
    this.#isSending = true
    clock.defer(() => this.#sendNext())
  }

  /** Returns a function that tells whether all messages that wait now were sent. */
  watch(): () => boolean {
    const last = this.#published
    return () => !this.#outgoing.hasFirst(message => (this.#publishNumbers.get(message) as number) <= last)
  }

  /** Each listener gets a copy of its own. The returned function cancels the subscription. */
  listen(topic: string, onMessage: OnMessage): Cancel {
    const listened = this.#listened.get(topic) ?? this.#beginListening(topic)
    const since = this.#published
    const listener: Listener = guarded(this.#deps.throttledLog, `the topic '${topic}'`, ({ bytes, from }) => {
      if ((this.#publishNumbers.get(bytes) ?? Infinity) <= since) return
      const read = this.#read(topic, bytes)
      return read === undefined ? undefined : onMessage(read.message, from)
    })
    listened.listeners.add(listener)
    return () => {
      if (!listened.listeners.delete(listener) || listened.listeners.size > 0) return
      listened.stop()
      this.#listened.delete(topic)
    }
  }

  /** Sends all waiting messages at once, and receives none from now on. */
  stop(): void {
    this.#isStopped = true
    this.#cancelPause()
    for (let batch = this.#outgoing.next(); batch !== undefined; batch = this.#outgoing.next()) this.#send([batch])
    for (const { stop } of this.#listened.values()) stop()
  }

  #beginListening(topic: string): Listened {
    if (this.#listened.size >= LISTENED_MAX) {
      throw new MeshError(
        'ERR_MESH_OPTION',
        `This member listens to ${LISTENED_MAX} topics already, which is the limit, so it cannot listen to '${topic}'. Use fewer topics, and tell messages apart by their content.`
      )
    }
    const stop = this.#gossipOf(topic).listen(published => this.#receive(topic, published))
    const listened = { listeners: new Set<Listener>(), stop }
    this.#listened.set(topic, listened)
    return listened
  }

  #sendNext(): void {
    const batches: Batch[] = []
    const batchesMax = Math.min(this.#outgoing.topics / TOPICS_PER_BATCH, ROUND_BATCHES_MAX)
    let pauseMs = 0
    while (batches.length < batchesMax && pauseMs < PAUSE_MS) {
      const batch = this.#outgoing.next()
      if (batch === undefined) break
      batches.push(batch)
      pauseMs += batch.bytes / BYTES_PER_MS
    }
    this.#isSending = batches.length > 0
    if (!this.#isSending) return
    this.#cancelPause = this.#deps.clock.after(Math.max(PAUSE_MS, pauseMs), () => this.#sendNext())
    this.#send(batches)
  }

  /** The own listeners come last, because they may publish or call `stop`. */
  #send(batches: readonly Batch[]): void {
    const { self, instanceId, topology } = this.#deps
    for (const { topic, messages } of batches)
      this.#gossipOf(topic).tell({ publisher: self, instanceId, number: ++this.#number, messages })
    const record = topology.recordOf(self)
    if (record !== undefined) for (const { topic, messages } of batches) this.#deliver(topic, messages, record)
  }

  #receive(topic: string, { publisher, instanceId, number, messages }: Published): void {
    const record = this.#deps.topology.recordOf(publisher)
    if (record === undefined || record.instanceId !== instanceId || record.status === 'dead') return
    // This batch or a later one of the same process may have arrived before. Each topic takes its own paths.
    const name = `${publisher} ${instanceId} ${topic}`
    if (number <= (this.#lastNumbers.peek(name) ?? 0)) return
    this.#lastNumbers.set(name, number)
    this.#deliver(topic, messages, record)
  }

  /** Listeners run outside any request context. Otherwise they would see that of the first publisher in this turn. */
  #deliver(topic: string, messages: readonly Uint8Array[], from: MemberRecord): void {
    const listeners = this.#listened.get(topic)?.listeners
    if (listeners === undefined) return
    this.#deps.detach(() => {
      for (const bytes of messages) tellEach(listeners, listener => listener({ bytes, from }))
    })
  }

  #read(topic: string, bytes: Uint8Array): { readonly message: unknown } | undefined {
    const { stats, throttledLog } = this.#deps
    try {
      return { message: defaultCodec.decode(bytes, { topic }) }
    } catch (error) {
      stats.linksRefusedTotal++
      const complaint = { err: error, type: 'message of a topic', code: 'CACHEMESH_GOSSIP_REFUSED' }
      throttledLog.warn(complaint, `refused a message of topic '${topic}' that cannot be decoded`)
      return undefined
    }
  }

  #gossipOf(topic: string): Gossip<Published> {
    return new Gossip(`topic/${topic}`, topicGossip, this.#deps)
  }
}

/** Messages of all topics that may wait in one member. */
export const WAITING_MAX = 32_768
export const WAITING_BYTES_MAX = 4 * 1024 ** 2
/** Bytes in one batch. A single message may be as large. */
export const TOGETHER_BYTES_MAX = 64 * 1024

export interface Batch {
  readonly topic: string
  readonly messages: readonly Uint8Array[]
  readonly bytes: number
}

/**
 * The queue of messages to send. The topics take turns, and each turn sends one batch of one topic.
 *
 * Gossip carries a few thousand batches a second, and each goes to every listener. So the queue is bounded. If it is
 * full, a new message is refused, and its publisher never waits.
 */
export class Outgoing {
  /** By topic. The first topic is next. */
  readonly #waiting = new Map<string, Uint8Array[]>()
  #count = 0
  #bytes = 0

  get topics(): number {
    return this.#waiting.size
  }

  /** Returns false if the queue is full. */
  add(topic: string, message: Uint8Array): boolean {
    if (this.#count >= WAITING_MAX || this.#bytes + message.length > WAITING_BYTES_MAX) return false
    const waiting = this.#waiting.get(topic)
    if (waiting === undefined) this.#waiting.set(topic, [message])
    else waiting.push(message)
    this.#count++
    this.#bytes += message.length
    return true
  }

  /** Whether the oldest message of any topic passes the test. */
  hasFirst(test: (message: Uint8Array) => boolean): boolean {
    for (const [first] of this.#waiting.values()) if (test(first as Uint8Array)) return true
    return false
  }

  /** Takes the next batch; undefined if no message waits. */
  next(): Batch | undefined {
    const [first] = this.#waiting
    if (first === undefined) return undefined
    const [topic, waiting] = first
    const { count, bytes } = together(waiting)
    const messages = waiting.splice(0, count)
    this.#waiting.delete(topic)
    if (waiting.length > 0) this.#waiting.set(topic, waiting)
    this.#count -= count
    this.#bytes -= bytes
    return { topic, messages, bytes }
  }
}

/** The messages that fit into one batch, and at least one. */
function together(waiting: readonly Uint8Array[]): { count: number; bytes: number } {
  let [count, bytes] = [0, 0]
  for (const { length } of waiting) {
    if (count > 0 && (count === TOPIC_MESSAGES_MAX || bytes + length > TOGETHER_BYTES_MAX)) break
    count++
    bytes += length
  }
  return { count, bytes }
}
