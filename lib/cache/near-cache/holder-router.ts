/**
 * Routes a primary's invalidations and fills to each holder of near copies (near-cache.md N8).
 *
 *   a holder without a data thread      ─▶ link to the holder
 *   a holder with `thread: true`        ─▶ link to its thread ─▶ mailbox
 *   the application of this very thread ─▶ mailbox
 *
 * A data thread can confirm invalidations while its application is blocked. If the thread is unavailable, messages go
 * to the holder itself. A change of route can reorder messages, so a copy rejects any version below its own.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'

export type HolderMessage = MessageOf<'invalidate' | 'fill'>
export type HolderRouterDeps = Pick<Context, 'links' | 'outbox' | 'topology'>

interface LocalHolder {
  readonly holder: PeerId
  /** Once this returns, the holder is guaranteed to apply the message before its next read. */
  readonly deliver: (message: HolderMessage) => void
}

export class HolderRouter {
  readonly #deps: HolderRouterDeps
  readonly #threadByHolder = new Map<PeerId, PeerId>()
  readonly #holderByThread = new Map<PeerId, PeerId>()
  #local: LocalHolder | undefined

  constructor(deps: HolderRouterDeps) {
    this.#deps = deps
    deps.links.listen(['confirmsFor'], (thread, { holder }) => this.#addThread(thread, holder))
    deps.links.down.on(peer => this.#removeThread(peer))
  }

  #addThread(thread: PeerId, holder: PeerId): void {
    this.#removeThread(thread)
    this.#threadByHolder.set(holder, thread)
    this.#holderByThread.set(thread, holder)
  }

  #removeThread(thread: PeerId): void {
    const holder = this.#holderByThread.get(thread)
    if (holder !== undefined) this.#threadByHolder.delete(holder)
    this.#holderByThread.delete(thread)
  }

  /** Registers the application whose data thread this member is. */
  setLocalHolder(local: LocalHolder): void {
    this.#local = local
  }

  /**
   * The holder on whose behalf this peer confirms: its application if it is a data thread, otherwise the peer itself.
   */
  holderBehind(peer: PeerId): PeerId {
    return this.#holderByThread.get(peer) ?? peer
  }

  /** Whether the member that confirms this holder's invalidations is a straggler. A data thread can stand in for one. */
  confirmsLate(holder: PeerId): boolean {
    return holder !== this.#local?.holder && this.#deps.topology.isStraggler(this.#recipientFor(holder))
  }

  /** A message that is `delivered` needs no confirmation. One that is `sent` may be lost. */
  send(holder: PeerId, message: HolderMessage): 'delivered' | 'sent' {
    if (holder === this.#local?.holder) {
      this.#local.deliver(message)
      return 'delivered'
    }
    this.#deps.outbox.post(this.#recipientFor(holder), 0, message)
    return 'sent'
  }

  /**
   * A thread shuts down before its application, and invalidations in flight to it would be lost. It is therefore used
   * only while its status is `alive`.
   */
  #recipientFor(holder: PeerId): PeerId {
    const thread = this.#threadByHolder.get(holder)
    return thread !== undefined && this.#deps.topology.recordOf(thread)?.status === 'alive' ? thread : holder
  }
}
