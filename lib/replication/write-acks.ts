/**
 * Writes that wait until enough followers have them (replication.md P4).
 *
 *   write ─▶ the first k followers hold its position ─▶ done
 *               ├─ deadline, or too little capacity ─▶ failed, with the number of followers that have it
 *               ├─ this member is no longer primary ─▶ moved: the caller asks the next one whether the write has lasted
 *               └─ others went on without this member, and have written the key ─▶ overtaken
 *
 * A write that waits for all followers passes over suspected ones. Otherwise each dead one would make deletes fail.
 */
import { HighChurnMap } from '../base/high-churn-map.ts'
import type { Stats } from '../base/observe/stats.ts'
import type { Clock } from '../base/ports/runtime.ts'
import type { PeerId } from '../base/ports/transport.ts'
import type { RpcClient } from '../cluster/rpc/client.ts'
import { DeadlineEntry, DeadlineQueue } from '../cluster/rpc/deadlines.ts'
import { ACKS_ALL } from '../cluster/rpc/fields.ts'
import type { Topology } from '../cluster/topology/topology.ts'
import type { StoredRecord } from '../store/record.ts'
import type { Partition } from './state/partition.ts'

/** Followers nearly always answer within this time. So all writes share one timer. */
const SLOW_MS = 50
const WAITING_MAX = 65_536

export type Confirmed =
  | { readonly end: 'done' | 'moved' | 'overtaken' }
  | { readonly end: 'failed'; readonly acked: number; readonly wanted: number; readonly missing: readonly PeerId[] }

/** A write of a key that was just made. */
export interface WaitingWrite {
  readonly namespace: string
  readonly key: string
  readonly backups: number
  readonly backupAcks: number
  readonly position: number
}

export type OnEnd = (confirmed: Confirmed) => void

class AckWait extends DeadlineEntry {
  readonly write: WaitingWrite
  readonly partition: Partition
  /** The time that is left after the first deadline. With 0, the next deadline is the last. */
  restMs: number
  /** This member has heard too few others meanwhile (`minMembers`). */
  wasCutOff = false
  /** Its place in the order of arrival. */
  number = 0
  readonly onSlow: () => void
  readonly onEnd: OnEnd

  constructor(write: WaitingWrite, partition: Partition, restMs: number, onEnd: OnEnd, onSlow: () => void) {
    super()
    this.write = write
    this.partition = partition
    this.restMs = restMs
    this.onEnd = onEnd
    this.onSlow = onSlow
  }
}

interface Kind extends Pick<WaitingWrite, 'backups' | 'backupAcks'> {
  readonly byPartition: HighChurnMap<Partition, Set<AckWait>>
}

export interface WriteAcksDeps {
  readonly topology: Pick<Topology, 'replicasOf' | 'isSuspect' | 'hearsEnough'>
  readonly clock: Clock
  readonly client: Pick<RpcClient, 'unanswered'>
  readonly stats: Stats
}

export class WriteAcks {
  readonly #deps: WriteAcksDeps
  readonly #deadlines: DeadlineQueue<AckWait>
  /** The writes of one kind need the same followers. So those of a partition complete in order. */
  readonly #kinds: Kind[] = []
  #arrivals = 0

  constructor(deps: WriteAcksDeps) {
    this.#deps = deps
    this.#deadlines = new DeadlineQueue(deps.clock, wait => this.#deadlineReached(wait))
  }

  /** A caller waits for followers. */
  get isAwaited(): boolean {
    return this.#deadlines.size > 0
  }

  /** A write that waits in this partition needs this follower. */
  needs(partition: Partition, peer: PeerId): boolean {
    const { topology } = this.#deps
    return this.#kinds.some(
      ({ backups, byPartition }) =>
        byPartition.get(partition) !== undefined && topology.replicasOf(partition.number, backups).includes(peer)
    )
  }

  /** `onSlow` is called if the followers have not answered within `SLOW_MS`. */
  begin(partition: Partition, write: WaitingWrite, timeoutMs: number, onEnd: OnEnd, onSlow: () => void): void {
    const wait = new AckWait(write, partition, Math.max(0, timeoutMs - SLOW_MS), onEnd, onSlow)
    if (this.#deadlines.size >= WAITING_MAX) return this.#end(wait, 'failed')
    this.#deadlines.set(wait, Math.min(timeoutMs, SLOW_MS))
    wait.number = ++this.#arrivals
    const { byPartition } = this.#kindOf(write)
    const waits = byPartition.get(partition) ?? new Set()
    byPartition.set(partition, waits.add(wait))
    this.#check(wait)
  }

  /** The partition has heard of followers, or has another role. */
  progressed(partition: Partition): void {
    if (partition.role !== 'primary') return this.#endAll(partition, 'moved', () => true)
    for (const { byPartition } of this.#kinds)
      for (const wait of byPartition.get(partition) ?? []) {
        this.#check(wait)
        // Thousands of writes may wait for a silent follower, while another one answers all the time.
        if (wait.queue !== undefined && !wait.wasCutOff) break
      }
  }

  /** Suspicions have changed. */
  changed(): void {
    for (const { byPartition } of this.#kinds) for (const partition of byPartition.keys()) this.progressed(partition)
  }

  /** The record of another member has taken the place of this one. */
  replaced(partition: Partition, { namespace, key }: StoredRecord): void {
    this.#endAll(partition, 'overtaken', ({ write }) => write.key === key && write.namespace === namespace)
  }

  /** These writes may be made again, so they keep their order. */
  #endAll(partition: Partition, end: 'moved' | 'overtaken', isMeant: (wait: AckWait) => boolean): void {
    const waits = this.#kinds.flatMap(({ byPartition }) => [...(byPartition.get(partition) ?? [])].filter(isMeant))
    for (const wait of waits.sort((a, b) => a.number - b.number)) if (wait.queue !== undefined) this.#end(wait, end)
  }

  #kindOf({ backups, backupAcks }: WaitingWrite): Kind {
    for (const kind of this.#kinds) if (kind.backups === backups && kind.backupAcks === backupAcks) return kind
    const kind: Kind = { backups, backupAcks, byPartition: new HighChurnMap() }
    this.#kinds.push(kind)
    return kind
  }

  #check(wait: AckWait): void {
    const { partition, write } = wait
    if (partition.role !== 'primary') return this.#end(wait, 'moved')
    // On the smaller side of a split, new backups do not make a write safe. The larger side may have begun another epoch,
    // and its members tell that only when they are asked for their logs.
    const hearsEnough = this.#deps.topology.hearsEnough()
    wait.wasCutOff ||= !hearsEnough
    if (!hearsEnough || (wait.wasCutOff && !partition.isComplete)) return
    const replicas = this.#deps.topology.replicasOf(partition.number, write.backups)
    const verdict = this.#verdictOf(wait, replicas)
    if (verdict !== undefined) this.#end(wait, verdict)
  }

  /**
   * The first followers must have the write, because the first of them is the next primary. A suspected one is passed over
   * if another one has the write. Without a copy, it could be the next primary and undo it.
   */
  #verdictOf({ partition, write }: AckWait, replicas: readonly PeerId[]): 'done' | 'failed' | undefined {
    let copies = 0
    let withCapacity = 0
    let isAnyLate = false
    for (let rank = 1; rank < replicas.length; rank++) {
      const id = replicas[rank] as PeerId
      const held = partition.progressTracker.heldOf(id)
      if (held === 'full') continue
      withCapacity++
      if (held === undefined || held < write.position) isAnyLate ||= !this.#deps.topology.isSuspect(id)
      else if (!isAnyLate) copies++
    }
    if (write.backupAcks === ACKS_ALL) return !isAnyLate && (copies > 0 || withCapacity === 0) ? 'done' : undefined
    const needed = Math.min(write.backupAcks, replicas.length - 1)
    if (copies >= needed) return 'done'
    return withCapacity < needed ? 'failed' : undefined
  }

  #followersOf({ partition, write }: AckWait): { followers: readonly PeerId[]; missing: readonly PeerId[] } {
    const followers = this.#deps.topology.replicasOf(partition.number, write.backups).slice(1)
    const missing = followers.filter(id => {
      const held = partition.progressTracker.heldOf(id)
      return typeof held !== 'number' || held < write.position
    })
    return { followers, missing }
  }

  #deadlineReached(wait: AckWait): void {
    if (wait.restMs === 0) return this.#end(wait, 'failed')
    this.#deadlines.set(wait, wait.restMs)
    wait.restMs = 0
    // The sooner they are pinged, the sooner it is known whether they have departed.
    for (const id of this.#followersOf(wait).missing) this.#deps.client.unanswered.emit(id)
    wait.onSlow()
  }

  #end(wait: AckWait, end: Confirmed['end']): void {
    this.#deadlines.clear(wait)
    const { partition, write } = wait
    const { byPartition } = this.#kindOf(write)
    const waits = byPartition.get(partition)
    waits?.delete(wait)
    if (waits?.size === 0) byPartition.delete(partition)
    if (end !== 'failed') return wait.onEnd({ end })
    const { followers, missing } = this.#followersOf(wait)
    const wanted = write.backupAcks === ACKS_ALL ? followers.length : write.backupAcks
    const acked = followers.slice(0, wanted).filter(id => !missing.includes(id)).length
    this.#deps.stats.writesUnderReplicatedTotal++
    wait.onEnd({ end, acked, wanted, missing })
  }
}
