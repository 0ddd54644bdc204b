/**
 * Reads that a backup answers, because the primary cannot be reached, is silent, or is slow (requests.md Q2).
 *
 *   failover: the primary is not healthy ─▶ ask one backup after the other, the healthy ones first
 *                ├─ a value                                                                         ─▶ answer
 *                ├─ absent ─▶ the next one; the last one may load if the primary cannot be reached  ─▶ answer
 *                └─ no other member has a value, and the primary cannot be reached ─▶ what is here  ─▶ answer
 *   hedge:    the primary falls silent ─▶ ask the first healthy backup too; only a value ends the wait
 *
 * A backup may lack a write that has resolved. So a primary that is merely slow is hedged only in a cache whose writes
 * wait for their backups, and only such hedges count against the `HedgeBudget`. If this member is a backup of the key, it looks into
 * its own store, without a message.
 *
 * A read that wants a value loaded anew needs the primary, and never asks backups.
 */
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { CallFailed, OpenCall, Slowness } from '../../cluster/rpc/client.ts'
import type { MessageOf, Reply } from '../../cluster/rpc/messages.ts'
import { hasCurrentBackups } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { BackupReadHandler } from '../primary/backup-read-handler.ts'
import {
  type Answer,
  answerOf,
  type FailedLoad,
  type MonotonicReads,
  type OpenRead,
  storedAnswer
} from './read-request.ts'

export interface BackupClientDeps extends Pick<Context, 'client' | 'stats' | 'topology'> {
  readonly backupReadHandler: BackupReadHandler
  readonly budget: HedgeBudget
  readonly monotonicReads: MonotonicReads
}

/** `absent`: the backup has no value, or none that is new enough. Undefined: it gave no answer. */
type BackupReply = Answer | FailedLoad | 'absent' | undefined

interface AskTerms {
  /**
   * The primary cannot be reached. So a value that may lag behind is good enough, and without one the backup may load.
   */
  readonly mayLoad: boolean
  /** Another backup is left to be asked if this one falls silent. */
  readonly canAskOthers: () => boolean
}

/** The backups of all keys, as readers ask them. */
export class BackupClient {
  readonly #deps: BackupClientDeps

  constructor(deps: BackupClientDeps) {
    this.#deps = deps
  }

  of({ request, partition }: OpenRead): readonly PeerId[] {
    return this.#deps.topology.replicasOf(partition, request.definition.backups).slice(1)
  }

  /**
   * Asks a backup in addition to the primary. `onValue` is called only if it has a value. The result cancels the
   * request. It is undefined if nobody was asked.
   *
   * The slow member may have been declared dead since it was asked. Then its backup is the primary, and the new backup is
   * still empty. So all other replicas count.
   */
  hedge(read: OpenRead, slow: PeerId, why: Slowness, onValue: (answer: Answer) => void): Cancel | undefined {
    const { budget, client, stats, topology } = this.#deps
    const replicas = topology.replicasOf(read.partition, read.request.definition.backups)
    const peer = replicas.find(peer => peer !== slow && topology.isHealthy(peer))
    if (peer === undefined) return undefined
    if (why === 'slow' && !(hasCurrentBackups(read.request.definition) && budget.spend())) return undefined
    stats.readsHedgedTotal++
    const terms = { mayLoad: false, canAskOthers: () => true }
    const call = this.ask(peer, read, terms, reply => isValue(reply) && onValue(reply))
    return () => call && client.cancel(call)
  }

  /** The value that this member has itself, even if it may lag behind. */
  storedHere(read: OpenRead): Answer | undefined {
    const { topology } = this.#deps
    if (!topology.isReachable(topology.self)) return undefined
    const reply = this.#ownReply(read, this.#requestOf(read, true))
    return isValue(reply) ? reply : undefined
  }

  /** Returns the call. There is none if the peer is this member, which answers at once. */
  ask(
    peer: PeerId,
    read: OpenRead,
    { mayLoad, canAskOthers }: AskTerms,
    onReply: (reply: BackupReply) => void
  ): OpenCall | undefined {
    const { client, topology } = this.#deps
    const request = this.#requestOf(read, mayLoad)
    if (peer === topology.self) return void onReply(this.#ownReply(read, request))
    const onSlow = (why: Slowness): void => {
      if (why === 'slow' || !canAskOthers()) return
      client.cancel(call)
      onReply(undefined)
    }
    const terms = { timeoutMs: read.attemptMs, loadMs: read.request.definition.loadTimeoutMs * 2, onSlow }
    const call = client.begin(peer, request, terms, reply => {
      if (reply.type === 'lease') void read.loadUnderLease(peer, reply, 'backup').then(onReply)
      else onReply(this.#replyOf(read, reply))
    })
    return call
  }

  #requestOf(read: OpenRead, mayLoad: boolean): MessageOf<'readBackup'> {
    const { definition, encodedKey: key, mode, freshness } = read.request
    const seenStamp = this.#deps.monotonicReads.seenStamp(read)
    return { type: 'readBackup', namespace: definition.namespace, key, mode, freshness, seenStamp, mayLoad }
  }

  #ownReply(read: OpenRead, request: MessageOf<'readBackup'>): BackupReply {
    return this.#replyOf(read, this.#deps.backupReadHandler.hitFor(request) ?? { type: 'absent' })
  }

  #replyOf({ request, partition }: OpenRead, reply: Reply | CallFailed): BackupReply {
    if (reply.type === 'absent') return 'absent'
    if (reply.type === 'loaded') return answerOf(reply, reply)
    if (reply.type !== 'hit') return undefined
    // On the other side of a split, this member may have been the primary, and the new one has not merged its value yet.
    if (this.#deps.backupReadHandler.isOutdated(request.definition.namespace, request.encodedKey, reply.stamp))
      return 'absent'
    this.#deps.monotonicReads.seen(partition, request.definition.backups, reply.stamp)
    return storedAnswer(reply, 'backup', undefined)
  }
}

function isValue(reply: BackupReply): reply is Answer {
  return reply !== undefined && reply !== 'absent' && !('failed' in reply)
}

type FailoverDeps = Pick<BackupClientDeps, 'stats' | 'topology'> & { readonly backupClient: BackupClient }

/** The way of one read through the backups of its key. */
export class Failover {
  readonly #read: OpenRead
  readonly #deps: FailoverDeps
  hasBegun = false
  /** Members that were asked in this round, and those of them that have no value. */
  readonly #asked = new Set<PeerId>()
  readonly #withoutValue = new Set<PeerId>()
  /** A member that is primary by this member's view, but not by its own. It may still have the record. */
  #disputedPrimary: PeerId | undefined
  /** The last member that has no value and was not allowed to load it. */
  #loadCandidate: PeerId | undefined

  constructor(read: OpenRead, deps: FailoverDeps) {
    this.#read = read
    this.#deps = deps
  }

  /** From now on the peer is asked like a backup. */
  treatAsBackup(peer: PeerId): void {
    this.#disputedPrimary = peer
  }

  /** All backups were asked and have no value. */
  get isAbsentEverywhere(): boolean {
    const backups = this.#deps.backupClient.of(this.#read)
    return backups.length > 0 && backups.every(peer => this.#withoutValue.has(peer))
  }

  /**
   * Undefined if no backup has answered. `isCutOff` tells whether the primary cannot be asked, so that the last backup
   * may load. It is called each time, because the ranks move up when the primary is declared dead:
   *
   *   1. A is lost ─ its backup B is asked, and is busy ─ A is declared dead ─ B is primary, and its backup C is empty.
   *      B has the key and can be reached, so C must not load it.
   */
  async read(isCutOff: () => boolean): Promise<Answer | FailedLoad | undefined> {
    // Since the last round a link may be back, or a backup may be in sync.
    this.#asked.clear()
    this.#withoutValue.clear()
    // Only the last member may load, so that one process calls the origin and not each.
    const wantsLoad = this.#read.request.mode === 'load'
    for (let peer = this.#next(); peer !== undefined && !this.#read.isOver; peer = this.#next()) {
      if (!this.hasBegun) this.#deps.stats.failoversTotal++
      this.hasBegun = true
      this.#asked.add(peer)
      const mayLoad = isCutOff() && !(wantsLoad && this.#next() !== undefined)
      const reply = await this.#ask(peer, mayLoad)
      if (reply !== undefined && reply !== 'absent') return reply
      if (reply === undefined) continue
      this.#withoutValue.add(peer)
      this.#loadCandidate = mayLoad ? undefined : peer
    }
    return isCutOff() ? ((await this.#askSelf()) ?? this.#loadAtBackup()) : undefined
  }

  /**
   * This member may have the only copy, although it is no backup of the key:
   *
   *   It wrote the key while it took A for dead ─ A is back, and primary ─ the path between the two is broken, so A
   *   cannot fetch the value.
   */
  async #askSelf(): Promise<Answer | FailedLoad | undefined> {
    const { topology } = this.#deps
    if (this.#asked.has(topology.self) || !topology.isReachable(topology.self)) return undefined
    return this.#valueAt(topology.self)
  }

  /**
   * A backup has no value and was not allowed to load it, because others were left to be asked. Now it may load for
   * all callers.
   */
  async #loadAtBackup(): Promise<Answer | FailedLoad | undefined> {
    const peer = this.#loadCandidate
    this.#loadCandidate = undefined
    return peer === undefined ? undefined : this.#valueAt(peer)
  }

  async #valueAt(peer: PeerId): Promise<Answer | FailedLoad | undefined> {
    const reply = this.#read.isOver ? undefined : await this.#ask(peer, true)
    return reply === 'absent' ? undefined : reply
  }

  /** Healthy members come first. The others may still answer. */
  #next(): PeerId | undefined {
    const { backupClient, topology } = this.#deps
    const holders = [this.#disputedPrimary, ...backupClient.of(this.#read)]
    const notAsked = holders.filter(peer => peer !== undefined && !this.#asked.has(peer)) as PeerId[]
    return notAsked.find(peer => topology.isHealthy(peer)) ?? notAsked.find(peer => topology.isReachable(peer))
  }

  #ask(peer: PeerId, mayLoad: boolean): Promise<BackupReply> {
    return new Promise(resolve => {
      const terms = { mayLoad, canAskOthers: () => this.#next() !== undefined }
      const onReply = (reply: BackupReply): void => {
        this.#read.callEnded()
        resolve(reply)
      }
      this.#read.askedAt(this.#deps.backupClient.ask(peer, this.#read, terms, onReply))
    })
  }
}

const READS_PER_HEDGE = 10
const HEDGES_MAX = 100

/**
 * Limits hedges to a tenth of all reads, with a reserve of a hundred after a quiet time. A second request makes one
 * slow read fast. But if all members are slow, second requests for all reads would make them slower.
 *
 * Requests that replace a lost or silent peer are free, because that peer does not answer.
 */
export class HedgeBudget {
  /** Counted in reads, so that it stays a whole number. */
  #saved = HEDGES_MAX * READS_PER_HEDGE

  /** Each read of a cache with backups earns a tenth of a hedge. */
  earn(): void {
    if (this.#saved < HEDGES_MAX * READS_PER_HEDGE) this.#saved++
  }

  /** False if the budget is spent. The read then waits for the primary. */
  spend(): boolean {
    if (this.#saved < READS_PER_HEDGE) return false
    this.#saved -= READS_PER_HEDGE
    return true
  }
}
