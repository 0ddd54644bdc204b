/**
 * Makes the views of two linked members equal. Gossip is fast but may be lost; a view sync closes every gap.
 *
 *   this member                                                      the peer
 *   view: the hash of its view                                 ──▶
 *                                                              ◀──   digest: no difference, or digests of its records
 *   swap: records that the peer lacks, digests of missing ones ──▶
 *                                                              ◀──   swapped: the missing records
 *
 * Every frame and every ping carries a hash of the sender's view, so nobody has to sync at regular times. Sometimes
 * both sides end a sync with the hashes they began with. Then they know something that they cannot pass on, and they
 * pause for longer and longer. A member begins a limited number of syncs a second (membership.md M3).
 *
 * After a long stall a member does not trust its view, because others may have declared it dead (membership.md M6). It is
 * certain again as soon as one certain peer has synced with it. Otherwise it waits until each member has synced or
 * departed, or for 3 s. If some of them are silent or dead by then, the rest of the mesh has probably left this member
 * behind. It does not call itself certain then, and that is over when a peer syncs after all.
 *
 * A peer may have stalled together with this member, like the thread of the same process. So it ends the uncertainty only
 * when it is clear how many members are lost. `cluster/topology/recent-losses.ts` then decides which records this member trusts.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import type { MessageOf } from '../rpc/messages.ts'
import type { MemberTable } from './member-table.ts'
import type { PeerState } from './peer-state.ts'
import { isPresent, isPresentIn, recordHashOf, type View } from './view.ts'

const SYNC_GAP_MS = 200
const SYNCS_PER_SECOND_MAX = 10
const SYNC_MS_MAX = 2_000
/** The first pause after a sync that changed neither side. Each further one doubles it. */
const PAUSE_MS = 5_000
const PAUSE_MS_MAX = 60_000
/** An uncertain member begins this many syncs at once. */
const UNCERTAIN_SYNCS = 3
/** An uncertain member waits no longer than this for silent members. Its callers give up after 5 s. */
const UNCERTAIN_MS_MAX = 3_000

export class ViewSync {
  readonly #memberTable: MemberTable
  readonly #recentStartsMs: number[] = []
  #nextRound = 0
  /** This member has not trusted its view since then. Undefined while it trusts it. */
  #uncertainSinceMs: number | undefined
  /** Members that have not synced since this member became uncertain. */
  #unsynced = new Set<PeerId>()
  /** It has given up waiting, and no member has answered since. */
  #isLeftBehind = false
  /** The last view that this member could trust before it became uncertain. */
  #trusted: View | undefined

  constructor(memberTable: MemberTable) {
    this.#memberTable = memberTable
  }

  /** True if this member trusts its view. */
  get isCertain(): boolean {
    return this.#uncertainSinceMs === undefined
  }

  /** This member does not trust its view, or no member has answered since its stall. */
  get isInDoubt(): boolean {
    return this.#isLeftBehind || !this.isCertain
  }

  receiveViewHash(peerState: PeerState, viewHash: number, nowMs: number): void {
    peerState.viewHash = viewHash
    if (viewHash !== this.#memberTable.view.hash) this.#beginIfDue(peerState, nowMs)
  }

  receiveStateHash(peerState: PeerState, stateHash: number, nowMs: number): void {
    peerState.stateHash = stateHash
    if (stateHash !== this.#memberTable.view.stateHash) this.#beginIfDue(peerState, nowMs)
    else if (this.hasSameView(peerState)) this.#cancelRequest(peerState)
  }

  hasSameView(peerState: PeerState): boolean {
    return peerState.viewHash === this.#memberTable.view.hash
  }

  /** Begins a sync as soon as possible, even during a pause. */
  request(peerState: PeerState, nowMs: number): void {
    peerState.isSyncWanted = true
    this.tick(peerState, nowMs)
  }

  tick(peerState: PeerState, nowMs: number): void {
    const { runningSync } = peerState
    if (runningSync !== undefined && nowMs - runningSync.sinceMs > SYNC_MS_MAX) {
      this.#end(peerState, 'failed')
      peerState.isSyncWanted = this.isInDoubt && this.#unsynced.has(peerState.peer)
    }
    // Equal views start no sync, so a member that was left behind has to ask until a peer answers.
    if (this.#isLeftBehind && nowMs - peerState.lastSyncAtMs > SYNC_MS_MAX) peerState.isSyncWanted = true
    if (!peerState.isLinked || !peerState.isSyncWanted || this.#begin(peerState, nowMs)) return
    // In a large mesh, hundreds of syncs may wait for their turn. No caller has to, if gossip has made the views equal.
    const isEqual = peerState.runningSync === undefined && !this.isInDoubt && this.hasSameView(peerState)
    if (isEqual) this.#memberTable.do({ type: 'viewSyncEnded', peer: peerState.peer })
  }

  /** The others may have removed this member from their views. `view`: the last one that it can trust. */
  becomeUncertain(nowMs: number, view: View): void {
    this.#uncertainSinceMs = nowMs
    this.#trusted = view
    const linked = this.#memberTable.linked()
    // Answers to questions from before the stall are as old as the stall.
    for (const peerState of linked) this.#end(peerState, 'failed')
    this.#unsynced = new Set(view.present().map(member => member.id))
    this.#unsynced.delete(this.#memberTable.self.id)
    for (const peerState of linked.slice(0, UNCERTAIN_SYNCS)) this.request(peerState, nowMs)
  }

  /**
   * Ends the uncertainty if no member is left that could still sync, or if all of them are silent. The first happens
   * when all members stalled together, for example on a machine that slept.
   *
   * The protocol calls it after each event. So a view that has lost the other members is never used before
   * `isLeftBehind` is known.
   */
  endUncertainty(nowMs: number): void {
    if (this.#uncertainSinceMs === undefined) return
    const { view } = this.#memberTable
    const unsynced = [...this.#unsynced].flatMap(id => view.get(id) ?? [])
    const isAnswerPossible = unsynced.some(isPresent)
    if (isAnswerPossible && nowMs - this.#uncertainSinceMs <= UNCERTAIN_MS_MAX) return
    this.#becomeCertain(isAnswerPossible || unsynced.some(({ status }) => status === 'dead'))
  }

  #becomeCertain(isLeftBehind: boolean): void {
    this.#isLeftBehind = isLeftBehind
    this.#uncertainSinceMs = undefined
    this.#memberTable.do({ type: 'certain', isLeftBehind })
  }

  #beginIfDue(peerState: PeerState, nowMs: number): void {
    if (peerState.runningSync !== undefined || nowMs - peerState.lastSyncAtMs < SYNC_GAP_MS) return
    const { hash, stateHash } = this.#memberTable.view
    const hashes = `${hash}/${stateHash}/${peerState.viewHash}/${peerState.stateHash}`
    if (hashes !== peerState.lastSyncHashes) peerState.syncPauseMs = peerState.syncPausedUntilMs = 0
    else if (peerState.syncPausedUntilMs <= peerState.lastSyncAtMs) this.#pause(peerState, nowMs)
    if (nowMs < peerState.syncPausedUntilMs) return
    if (this.#begin(peerState, nowMs)) peerState.lastSyncHashes = hashes
  }

  /** The last sync changed neither side, so another one would not either. */
  #pause(peerState: PeerState, nowMs: number): void {
    this.#memberTable.stats.viewSyncsFutileTotal++
    peerState.syncPauseMs = Math.min(PAUSE_MS_MAX, Math.max(PAUSE_MS, peerState.syncPauseMs * 2))
    peerState.syncPausedUntilMs = nowMs + peerState.syncPauseMs
  }

  #begin(peerState: PeerState, nowMs: number): boolean {
    if (peerState.runningSync !== undefined || !this.#mayStart(nowMs)) return false
    const round = this.#nextRound++ % 2 ** 32
    peerState.runningSync = { round, sinceMs: nowMs, isPeerCertain: false }
    peerState.lastSyncAtMs = nowMs
    peerState.isSyncWanted = false
    this.#memberTable.stats.viewSyncsTotal++
    this.#memberTable.send(peerState.peer, { type: 'view', round, stateHash: this.#memberTable.view.stateHash })
    return true
  }

  #mayStart(nowMs: number): boolean {
    if (this.#recentStartsMs.length >= SYNCS_PER_SECOND_MAX && nowMs - (this.#recentStartsMs[0] as number) < 1_000)
      return false
    if (this.#recentStartsMs.push(nowMs) > SYNCS_PER_SECOND_MAX) this.#recentStartsMs.shift()
    return true
  }

  /** The peer begins a sync. */
  handleView(peerState: PeerState, { round, stateHash }: MessageOf<'view'>): void {
    const { view } = this.#memberTable
    const same = stateHash === view.stateHash
    if (same) this.#cancelRequest(peerState)
    const digests = same ? [] : view.present().map(recordHashOf)
    this.#memberTable.send(peerState.peer, { type: 'digest', round, same, certain: !this.isInDoubt, digests })
  }

  /**
   * The peer answers the sync that this member began. A digest for an earlier round may be outdated, and is ignored.
   */
  handleDigest(peerState: PeerState, { round, same, certain, digests }: MessageOf<'digest'>): void {
    if (peerState.runningSync?.round !== round) return
    peerState.runningSync.isPeerCertain = certain
    if (same) return this.#end(peerState, 'synced')
    const peerDigests = new Set(digests)
    const ownDigests = new Set(this.#memberTable.view.present().map(recordHashOf))
    const records = this.#memberTable.presentRecords(digest => !peerDigests.has(digest))
    const wanted = digests.filter(digest => !ownDigests.has(digest))
    if (records.length === 0 && wanted.length === 0) return this.#end(peerState, 'synced')
    this.#memberTable.send(peerState.peer, { type: 'swap', round, records, wanted })
  }

  handleSwapped(peerState: PeerState, { round }: MessageOf<'swapped'>): void {
    if (peerState.runningSync?.round === round) this.#end(peerState, 'synced')
  }

  #isUnasked({ peer, runningSync, isSyncWanted }: PeerState): boolean {
    return runningSync === undefined && !isSyncWanted && this.#unsynced.has(peer)
  }

  /** The link is down, or a new one has replaced it. */
  reset(peerState: PeerState): void {
    this.#end(peerState, 'failed')
    this.#cancelRequest(peerState)
    peerState.viewHash = peerState.stateHash = undefined
  }

  /** The views are equal or the link is down, so a wanted sync has nothing left to do, unless it has to end a doubt. */
  #cancelRequest(peerState: PeerState): void {
    const { peer, isSyncWanted, isLinked } = peerState
    if (!isSyncWanted || (isLinked && this.isInDoubt && this.#unsynced.has(peer))) return
    peerState.isSyncWanted = false
    this.#memberTable.do({ type: 'viewSyncEnded', peer })
  }

  #end(peerState: PeerState, result: 'synced' | 'failed'): void {
    const { runningSync } = peerState
    if (runningSync === undefined) return
    peerState.runningSync = undefined
    this.#memberTable.do({ type: 'viewSyncEnded', peer: peerState.peer })
    if (result === 'synced') this.#synced(peerState, runningSync.isPeerCertain)
  }

  /** One certain peer is enough. A member that was left behind accepts any peer, because all may have stalled. */
  #synced({ peer }: PeerState, isPeerCertain: boolean): void {
    this.#unsynced.delete(peer)
    if (!this.isInDoubt) return
    if ((isPeerCertain || this.isCertain) && !this.#maySideBeSmaller(isPeerCertain)) {
      // A process that has joined or come back since does not know whether the others have declared this member dead.
      const before = this.#trusted?.get(peer)
      const wasThere =
        before !== undefined && isPresent(before) && before.instanceId === this.#memberTable.view.get(peer)?.instanceId
      if (!wasThere) this.#memberTable.do({ type: 'declaredDead', wasAsleep: true })
      return this.#becomeCertain(false)
    }
    const next = this.#memberTable.linked().find(other => this.#isUnasked(other))
    if (next !== undefined) next.isSyncWanted = true
  }

  /** True while silent members could still make this side the smaller one. It counts the data members from before the stall. */
  #maySideBeSmaller(isPeerCertain: boolean): boolean {
    const { view, peerStates } = this.#memberTable
    const members = this.#trusted?.dataMembers() ?? []
    const unsynced = members.filter(({ id }) => this.#unsynced.has(id))
    const dead = unsynced.filter(({ id }) => view.get(id)?.status === 'dead').length
    if (dead > 0 && dead >= view.dataMembers().length) return false
    const silent = unsynced.filter(({ id }) => {
      const { isSuspect = false, silentSinceMs, contestedDeath } = peerStates.get(id) ?? {}
      const mayBeLost = isPeerCertain ? isSuspect : silentSinceMs !== undefined
      return isPresentIn(view, id) && (mayBeLost || contestedDeath !== undefined)
    }).length
    // A certain peer speaks for all others. Without one, only those count that have synced.
    const here = members.length - (isPeerCertain ? dead + silent : unsynced.length)
    return silent > 0 && dead + silent >= here
  }
}
