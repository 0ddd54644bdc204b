/**
 * Makes writes at the primary of their key, from the request to the reply.
 *
 *   the write id is known ─▶ the same reply again, if the write still counts ─────────────┐
 *   this member is not the primary ─▶ notPrimary                                          │
 *   the partition is syncing ─▶ wait for the records of others, and begin again            │
 *   it needs the old value, whose replicas are lost ─▶ replicasLost                       │
 *   it needs the old value, which a feature still waits for ─▶ its refusal                │
 *   otherwise ─▶ made here, and logged with its reply ────────────────────────────────────┤
 *                                                                                         ▼
 *                                         ┌─ yes ─ do enough backups have it in time? ─ no ─▶ underReplicated
 *                                         ▼
 *      reply ◀─ yes ─ have the holders of near copies confirmed it in time, or lost their leases? ─ no ─▶ holderLate
 *
 * Before all that, a feature may put the change of another member off until a later turn (requests.md Q10).
 *
 * A logged reply does not show that backups have the write. So a repeated write waits for them again. If others may have
 * gone on without this member, it waits for their records first, because they may replace what it was made on.
 *
 * A backup may refuse a write, because others went on without this member and have written the key (replication.md P4). Then
 * a write that needs the old value is made again, from the top.
 */

import type { PeerId } from '../../base/ports/transport.ts'
import { ACKS_ALL } from '../../cluster/rpc/fields.ts'
import { answerBytes } from '../../cluster/rpc/frame.ts'
import type {
  Change,
  ChangeAnswer,
  ChangeOf,
  ChangeResult,
  MessageOf,
  SignedChange
} from '../../cluster/rpc/messages.ts'
import type { Respond } from '../../cluster/rpc/server.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { type DedupTable, hasChangedKey } from '../../replication/dedup-table.ts'
import type { Replicator } from '../../replication/replicator.ts'
import type { Confirmed } from '../../replication/write-acks.ts'
import type { Store } from '../../store/store.ts'
import type { Invalidation } from '../near-cache/read-lease.ts'
import type { ReadLeaseManager } from '../near-cache/read-lease-manager.ts'
import { type ChangeQueue, type ChangeRules, isDeleteInEffect, isEndedWrite } from './change-applier.ts'
import type { Primary } from './primary.ts'
import { notPrimary } from './read-handler.ts'

/** The reply is sent this long before the deadline, because it has to travel. */
const REPLY_MS = 20
/** Replies that share a message. A command may return a large value. */
const REPLIES_BYTES_MAX = 48 * 1024
/** Missing backups that one reply names. */
const MISSING_MAX = 16

export interface WriteHandlerDeps
  extends Pick<Context, 'meshClock' | 'outbox' | 'server' | 'stats' | 'topology' | 'versions'> {
  readonly primary: Pick<Primary, 'perform' | 'changeApplier'>
  readonly dedupTable: DedupTable
  readonly readLeases: Pick<ReadLeaseManager, 'isFree' | 'unconfirmedOf' | 'afterConfirmed'>
  readonly store: Pick<Store, 'stampOf' | 'lastPosition'>
  readonly replicator: Pick<Replicator, 'isSyncing' | 'isCaughtUp' | 'whenReady' | 'confirm'>
  readonly changeRules: readonly ChangeRules[]
}

type OnAnswer = (answer: ChangeAnswer | MessageOf<'waiting'>) => void

export class WriteHandler {
  readonly #deps: WriteHandlerDeps
  /** Changes whose request has ended. A later copy may have been refused, and its caller told that nothing was done. */
  readonly #withdrawn = new WeakSet<SignedChange>()

  constructor(deps: WriteHandlerDeps) {
    this.#deps = deps
    deps.server.handle('change', (peer, request, respond) => {
      this.#handleAll(peer, request, respond)
      return () => {
        for (const change of request.changes) this.#withdrawn.add(change)
      }
    })
  }

  #handleAll(peer: PeerId, { changes }: MessageOf<'change'>, respond: Respond): void {
    const answers = new ReplyBatch(changes.length, respond)
    const queue = this.#deps.changeRules.find(rules => rules.queue !== undefined)?.queue
    changes.forEach((signed, place) => {
      const onAnswer: OnAnswer = reply => answers.add(place, reply)
      if (queue?.mustWait(peer, signed.change) === true) this.#putOff(queue, peer, signed, onAnswer, respond)
      else this.handle(peer, signed, onAnswer)
    })
    answers.send()
  }

  /** An error fails the whole request, as it does for a change that is made at once. */
  #putOff(queue: ChangeQueue, peer: PeerId, signed: SignedChange, onAnswer: OnAnswer, endRequest: Respond): void {
    const isQueued = queue.add(peer, signed, () => {
      try {
        if (!this.#withdrawn.has(signed)) this.handle(peer, signed, onAnswer)
      } catch (error) {
        endRequest(this.#deps.server.failure(peer, 'change', error))
      }
    })
    onAnswer({ type: isQueued ? 'waiting' : 'overloaded' })
  }

  /**
   * Makes a write of this process that waits for nobody. Its caller has the reply within this turn and never repeats it, so
   * it needs no id. Undefined if another member must be asked.
   */
  now(write: ChangeOf<'write'>): MessageOf<'written' | 'tooLarge'> | undefined {
    const { primary, replicator, topology, readLeases } = this.#deps
    const partition = topology.partitionOf(write.namespace, write.key)
    if (!topology.isPrimaryOf(partition) || !replicator.isCaughtUp(partition)) return undefined
    // After a stall, another member may be primary, and this one has not heard of it yet.
    const isAlone = write.backupAcks === 0 && !isEndedWrite(write) && topology.isCertain() && topology.hearsEnough()
    if (!isAlone || !readLeases.isFree(write.namespace, write.key)) return undefined
    return primary.perform(write) as MessageOf<'written' | 'tooLarge'>
  }

  handle(writer: PeerId, signed: SignedChange, respond: OnAnswer): void {
    const { dedupTable, meshClock, stats, primary, replicator, store, topology } = this.#deps
    const { id, change } = signed
    const { namespace, key } = change
    const partition = topology.partitionOf(namespace, key)
    const nowMs = meshClock.now()
    const known = dedupTable.replyTo(id, nowMs)
    if (known !== undefined) {
      if (known.type === 'writeExpired') return respond(known)
      if (replicator.isSyncing(partition) && this.#waitForOthers(writer, signed, partition, respond, 'moved')) return
      stats.writesDeduplicatedTotal++
      for (const rules of this.#deps.changeRules) {
        const refusal = rules.repeated?.(change, known)
        if (refusal !== undefined) return respond(refusal)
      }
      return this.#answer(writer, signed, partition, known, respond)
    }
    // On the smaller side of a split, this member may take itself for the primary (`minMembers`).
    if (!topology.isPrimaryOf(partition) || !topology.hearsEnough()) return respond(notPrimary(stats))
    if (this.#waitForOthers(writer, signed, partition, respond, 'notPrimary')) return
    const needsValue = dependsOnTheValue(change) || this.#shortensUnknownValue(change, partition)
    const refusal = needsValue ? this.#refusalOf(change, partition) : undefined
    if (refusal !== undefined) return respond(refusal)
    const reply = primary.perform(change)
    const position = store.lastPosition(partition)
    if (!this.#mayRunAgain(change, reply))
      dedupTable.remember(id, reply, nowMs, { partition, namespace, key, position })
    this.#answer(writer, signed, partition, reply, respond)
  }

  #mayRunAgain(change: Change, reply: ChangeResult): boolean {
    // The same id may come again, when the key is free.
    if (reply.type === 'keyBusy') return true
    return !hasChangedKey(reply) && this.#deps.changeRules.some(rules => rules.isRepeatable?.(change, reply))
  }

  /**
   * Other members may have a newer value, or have made this write. False if there is no need to wait for them. `refusal` is
   * the reply if that takes too long: `moved` if the write was made here before.
   */
  #waitForOthers(
    writer: PeerId,
    signed: SignedChange,
    partition: number,
    respond: OnAnswer,
    refusal: 'notPrimary' | 'moved'
  ): boolean {
    const { replicator } = this.#deps
    const until = dependsOnTheValue(signed.change) || mayRenewTheValue(signed.change) ? 'complete' : 'caughtUp'
    if (until === 'complete' ? !replicator.isSyncing(partition) : replicator.isCaughtUp(partition)) return false
    const isWaiting = replicator.whenReady(partition, until, this.#leftMs(signed), isReady => {
      if (isReady && !this.#withdrawn.has(signed)) this.handle(writer, signed, respond)
      else respond({ type: refusal })
    })
    respond({ type: isWaiting ? 'waiting' : refusal })
    return true
  }

  #leftMs({ id }: SignedChange): number {
    return Math.max(1, id.untilMs - REPLY_MS - this.#deps.meshClock.now())
  }

  /** Undefined if the old value is known, so that a change can be made on it. */
  #refusalOf(change: Change, partition: number): ChangeAnswer | undefined {
    const leftMs = this.#unknownMs(change, partition)
    if (leftMs > 0) return { type: 'replicasLost', leftMs }
    for (const rules of this.#deps.changeRules) {
      const refusal = rules.refusal?.(change.namespace)
      if (refusal !== undefined) return refusal
    }
    return undefined
  }

  /** The old value would get a new version, and win over the one that others wrote during a stall (requests.md Q8). */
  #shortensUnknownValue(change: Change, partition: number): boolean {
    if (change.type !== 'touch' || this.#unknownMs(change, partition) === 0) return false
    return this.#deps.primary.changeApplier.shortens(change)
  }

  /** How long the write is refused, because the old value is unknown (requests.md Q8). */
  #unknownMs(change: Change, partition: number): number {
    const { store, topology, versions } = this.#deps
    const stamp = store.stampOf(change.namespace, change.key)
    const backups = 'backups' in change ? change.backups : 0
    // A lost counter expires with its window. Any other lost value may last for ever.
    const lifeMs = change.type === 'add' ? change.ttlMs : Number.POSITIVE_INFINITY
    const isPersisted = versions.isPersisted(change.namespace) !== false
    return topology.losses.unknownMs({ partition, backups, stamp, lifeMs, isPersisted })
  }

  /** Gives the reply when enough backups have the change, and no near copy has the old value. */
  #answer(writer: PeerId, signed: SignedChange, partition: number, reply: ChangeResult, respond: OnAnswer): void {
    const { change } = signed
    const invalidations = this.#deps.readLeases.unconfirmedOf(change.namespace, change.key, writer)
    const succeed = (): void => this.#afterHolders(invalidations, signed, reply, respond)
    if (!('backupAcks' in change) || !hasChangedKey(reply)) return succeed()
    // A delete waits for all backups (deletes.md T1).
    const backupAcks = isDeleteInEffect(change, reply) ? ACKS_ALL : change.backupAcks
    if (backupAcks === 0) return succeed()
    const { replicator, store, outbox } = this.#deps
    outbox.heldAnswerBytes += answerBytes(reply)
    const onEnd = (confirmed: Confirmed): void => {
      const { end } = confirmed
      outbox.heldAnswerBytes -= answerBytes(reply)
      if (end === 'overtaken' && dependsOnTheValue(change)) return this.handle(writer, signed, respond)
      if (end === 'moved') return respond({ type: 'moved' })
      // An overtaken write that needs no old value counts as made before the newer one, which has replaced it.
      if (end !== 'failed') return succeed()
      const { acked, wanted, missing } = confirmed
      const stamp = 'stamp' in reply ? reply.stamp : 0
      respond({ type: 'underReplicated', stamp, acked, wanted, missing: missing.slice(0, MISSING_MAX) })
    }
    const { namespace, key, backups } = change
    const write = { namespace, key, backups, backupAcks, position: store.lastPosition(partition) }
    // The write is made, and the caller goes on waiting for backups.
    replicator.confirm(partition, write, this.#leftMs(signed), onEnd, () => respond({ type: 'waiting' }))
  }

  #afterHolders(awaited: readonly Invalidation[], signed: SignedChange, reply: ChangeResult, respond: OnAnswer): void {
    if (awaited.length === 0) return respond(reply)
    this.#deps.readLeases.afterConfirmed(awaited, () => respond(reply), {
      timeoutMs: this.#leftMs(signed),
      onTimeout: holder => respond({ type: 'holderLate', holder }),
      onSlow: () => respond({ type: 'waiting' })
    })
  }
}

/** The answers to a request. Those of one turn share a message, unless they are large. Some may take longer. */
class ReplyBatch {
  readonly #respond: Respond
  #open: number
  #replies: MessageOf<'changed'>['replies'][number][] = []
  #bytes = 0
  #willSend = true
  #isWaiting = false

  constructor(count: number, respond: Respond) {
    this.#open = count
    this.#respond = respond
  }

  add(place: number, reply: ChangeAnswer | MessageOf<'waiting'>): void {
    if (reply.type === 'waiting') {
      if (!this.#isWaiting) this.#respond(reply)
      this.#isWaiting = true
      return
    }
    this.#open--
    this.#replies.push({ place, reply })
    this.#bytes += answerBytes(reply)
    if (this.#bytes > REPLIES_BYTES_MAX) return this.send()
    if (!this.#willSend) void Promise.resolve().then(() => this.send())
    this.#willSend = true
  }

  send(): void {
    this.#willSend = false
    if (this.#replies.length > 0) this.#respond({ type: 'changed', last: this.#open === 0, replies: this.#replies })
    this.#replies = []
    this.#bytes = 0
  }
}

function dependsOnTheValue(change: Change): boolean {
  switch (change.type) {
    case 'add':
    case 'apply':
      return true
    case 'issueToken':
      return change.exclusive
    case 'compareAndSet':
      // The versions were compared when the fencing token was issued.
      return change.origin !== 'through'
    case 'write':
    case 'remove':
    case 'touch':
    case 'originWritten':
      return false
  }
}

/** With a new version, an old value would replace a newer one that is still on its way. */
function mayRenewTheValue(change: Change): boolean {
  return change.type === 'touch' || (change.type === 'remove' && change.soft)
}
