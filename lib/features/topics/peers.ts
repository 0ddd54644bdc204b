/**
 * Keeps a sender and a receiver for each peer. Both outlive a link, so a quick reconnect loses and duplicates nothing.
 */
import { LRUCache } from 'lru-cache'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { isPresent, type MemberRecord } from '../../cluster/membership/view.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Backlog } from './backlog.ts'
import { Receiver } from './receiver.ts'
import { Sender, type SenderDeps } from './sender.ts'

/** A peer without a link is given up after this time, even if other members can still reach it. */
const UNLINKED_MS_MAX = 5_000
/** Peers that were given up are remembered, because they may only be frozen or cut off. */
const GIVEN_UP_MAX = 1_024

export type PeersDeps = SenderDeps & Pick<Context, 'server' | 'topology'>

/** The listeners of this member. */
export interface Local {
  topics(): readonly string[]
  onMessage(topic: string, bytes: Uint8Array, from: MemberRecord): void
  onGap(topics: readonly string[] | 'all'): void
}

interface Peer {
  readonly instanceId: number
  readonly sender: Sender
  readonly receiver: Receiver
  cancelDeadline: Cancel
}

export class Peers {
  readonly #deps: PeersDeps
  readonly #backlog: Backlog
  readonly #local: Local
  readonly #active = new Map<PeerId, Peer>()
  readonly #givenUp = new LRUCache<PeerId, Peer>({ maxSize: GIVEN_UP_MAX, sizeCalculation: () => 1 })
  readonly #memory = { incompleteBytes: 0 }
  #isStopped = false

  constructor(backlog: Backlog, local: Local, deps: PeersDeps) {
    this.#deps = deps
    this.#backlog = backlog
    this.#local = local
    const { links, server, topology } = deps
    links.up.on(({ peer, hello }) => this.#linkUp(peer, hello.record))
    links.down.on(peer => this.#linkDown(peer))
    topology.membersChanged.on(() => this.#giveUpDeparted())
    links.listen(['listening'], (peer, { topics }) => this.#active.get(peer)?.sender.setTopics(topics))
    server.answer('publish', (peer, batch) => {
      const isTaken = this.#active.get(peer)?.receiver.receive(batch) ?? true
      return { type: isTaken ? 'published' : 'overloaded' }
    })
  }

  *senders(): Iterable<Sender> {
    for (const { sender } of this.#active.values()) yield sender
  }

  /** The linked peers that listen to this topic. */
  *listeningTo(topic: string): Iterable<PeerId> {
    for (const [id, { sender }] of this.#active) if (sender.listensTo(topic) && this.#deps.links.has(id)) yield id
  }

  stop(): void {
    this.#isStopped = true
    for (const sender of this.senders()) sender.sendLast()
    for (const id of this.#active.keys()) this.#giveUp(id)
  }

  #linkUp(id: PeerId, record: MemberRecord): void {
    if (this.#isStopped) return
    if (this.#active.get(id)?.instanceId !== record.instanceId) this.#giveUp(id)
    const known = this.#active.get(id) ?? this.#givenUp.get(id)
    const peer = known?.instanceId === record.instanceId ? known : this.#newPeer(id, record)
    this.#givenUp.delete(id)
    this.#active.set(id, peer)
    peer.cancelDeadline()
    peer.sender.announce(this.#local.topics(), false)
    peer.sender.resume()
  }

  #newPeer(id: PeerId, record: MemberRecord): Peer {
    const receiver = new Receiver(this.#memory, {
      onMessage: (topic, bytes) => this.#local.onMessage(topic, bytes, this.#deps.topology.recordOf(id) ?? record),
      onGap: topics => this.#local.onGap(topics)
    })
    const sender = new Sender(id, this.#backlog, this.#deps)
    return { instanceId: record.instanceId, sender, receiver, cancelDeadline: () => {} }
  }

  #linkDown(id: PeerId): void {
    const peer = this.#active.get(id)
    if (peer === undefined) return
    peer.cancelDeadline = this.#deps.clock.after(UNLINKED_MS_MAX, () => this.#giveUp(id))
    this.#giveUpDeparted()
  }

  /** A peer that has said goodbye still sends and receives until its link is down. */
  #giveUpDeparted(): void {
    const { links, topology } = this.#deps
    for (const id of this.#active.keys()) {
      const record = topology.recordOf(id)
      if (record !== undefined && !isPresent(record) && !links.has(id)) this.#giveUp(id)
    }
  }

  #giveUp(id: PeerId): void {
    const peer = this.#active.get(id)
    if (peer === undefined) return
    peer.cancelDeadline()
    peer.sender.giveUp()
    peer.receiver.discard()
    this.#active.delete(id)
    this.#givenUp.set(id, peer)
  }
}
