/**
 * Tracks origin writes that are still in flight when their key moves (loads.md F11). They stay with the previous
 * primary that queued them or issued their fencing tokens, because a call of `writer` may be running.
 * That member reports each one to the current primary until it has completed.
 *
 *   1. A queues 2, and the origin has 1. The key moves to B.
 *   2. A reports the write to B, before it answers B's request for its log (replication.md P3).
 *   3. B loads nothing, because it would get 1. It does not write 3 to the origin, because 2 would overwrite it.
 *   4. A has written 2 to the origin, and notifies B.
 *
 * A repeats its report every second, and B forgets a write that has not been reported for 3 s. A lost link, a
 * stall and a crash therefore need no special handling.
 */
import { recordName } from '../../base/bytes.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { Waiters } from '../../base/waiters.ts'
import { withoutVersion } from '../../cluster/placement/partitioner.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'

const TICK_MS = 1_000
/** The timeout is counted in ticks, not in time, so that a member that has stalled reads its messages first. */
const SILENT_TICKS_MAX = 3
/** Maximum number of keys with writes at other members: the capacity of a hundred queues of the default size. */
const KEYS_MAX = 1_000_000

type Notice = MessageOf<'originWritePending'>

export interface OpenWrite {
  readonly namespace: string
  readonly key: string
  readonly partition: number
  readonly stamp: number
  /** Default 'queued'. */
  readonly kind?: Notice['kind']
}

/** A key with writes of one kind at other members. */
interface RemoteKey {
  readonly bySender: Map<PeerId, { readonly notice: Notice; silentTicks: number }>
  readonly waiters: Waiters
}

export interface MovedWritesDeps extends Pick<Context, 'clock' | 'links' | 'outbox' | 'topology'> {
  /** The member with this token has gone silent. The origin may have got its value. */
  readonly onAbandoned: (write: OpenWrite) => void
}

export class MovedWrites {
  readonly #deps: MovedWritesDeps
  /**
   * The writes that this member reports. Each interim primary keeps getting reports, as its own write may be waiting.
   */
  readonly #reported = new Map<string, { readonly notice: Notice; readonly peers: ReadonlySet<PeerId> }>()
  readonly #received = new Map<string, RemoteKey>()
  #cancelTick: Cancel | undefined

  constructor(deps: MovedWritesDeps) {
    this.#deps = deps
    deps.links.listen(['originWritePending'], (sender, notice) => this.#receive(sender, notice))
  }

  /** The open tokens of other members. Their callers will come to this one. */
  tokens(): OpenWrite[] {
    const tokens: OpenWrite[] = []
    for (const { bySender } of this.#received.values())
      for (const { notice } of bySender.values()) if (notice.kind !== 'queued') tokens.push(this.#writeOf(notice))
    return tokens
  }

  #writeOf({ namespace, key, kind, stamp }: Notice): OpenWrite {
    return { namespace, key, kind, stamp, partition: this.#deps.topology.partitionOf(namespace, key) }
  }

  /**
   * Reports that the version `stamp` may still reach the origin, or with 0, that none will. False if no other member
   * needs the report.
   */
  report({ namespace, key, partition, kind = 'queued' }: OpenWrite, stamp: number): boolean {
    const { topology, outbox } = this.#deps
    const name = kind + recordName(namespace, key)
    const before = this.#reported.get(name)
    const primary = topology.primaryOf(partition) ?? topology.self
    if (before === undefined && primary === topology.self) return false
    const peers = new Set(before?.peers).add(primary)
    peers.delete(topology.self)
    const notice = { type: 'originWritePending', namespace, key, kind, stamp } as const
    for (const peer of peers)
      if (before?.notice.stamp !== stamp || !before.peers.has(peer)) outbox.post(peer, 0, notice)
    if (stamp === 0) this.#reported.delete(name)
    else this.#reported.set(name, { notice, peers })
    this.#tickLater()
    return true
  }

  /** The versions of the key that other members hold, in whatever version of the cache. */
  stampsOf(namespace: string, key: string, kind: Notice['kind'] = 'queued'): number[] {
    const remote = this.#remoteKeyOf(namespace, key, kind)
    return remote === undefined ? [] : [...remote.bySender.values()].map(({ notice }) => notice.stamp)
  }

  #remoteKeyOf(namespace: string, key: string, kind: Notice['kind'] = 'queued'): RemoteKey | undefined {
    return this.#received.size === 0 ? undefined : this.#received.get(kind + rowName(namespace, key))
  }

  /** Notifies the members with queued writes that a call is waiting for them, or the later write `laterStamp`. */
  urge(namespace: string, key: string, laterStamp = 0): void {
    for (const [sender, { notice }] of this.#remoteKeyOf(namespace, key)?.bySender ?? [])
      this.#deps.outbox.post(sender, 0, { type: 'originWriteAwaited', namespace: notice.namespace, key, laterStamp })
  }

  /** Calls `onChange` once, when the queued versions change or keys have moved. Undefined if there are none. */
  whenChanged(namespace: string, key: string, onChange: () => void): Cancel | undefined {
    const waiters = this.#remoteKeyOf(namespace, key)?.waiters
    waiters?.add(onChange)
    return waiters && (() => waiters.delete(onChange))
  }

  wakeAll(): void {
    for (const { waiters } of this.#received.values()) waiters.wakeAll()
  }

  stop(): void {
    this.#cancelTick?.()
    this.#cancelTick = () => {}
  }

  #receive(sender: PeerId, notice: Notice): void {
    const { namespace, key, kind, stamp } = notice
    const name = kind + rowName(namespace, key)
    const remote: RemoteKey = this.#received.get(name) ?? { bySender: new Map(), waiters: new Waiters() }
    const before = remote.bySender.get(sender)?.notice.stamp
    if (stamp === 0) remote.bySender.delete(sender)
    else remote.bySender.set(sender, { notice, silentTicks: 0 })
    if (remote.bySender.size === 0) this.#received.delete(name)
    else if (this.#received.size < KEYS_MAX) this.#received.set(name, remote)
    if (stamp !== before) remote.waiters.wakeAll()
    this.#tickLater()
  }

  #tickLater(): void {
    if (this.#reported.size + this.#received.size > 0)
      this.#cancelTick ??= this.#deps.clock.after(TICK_MS, () => this.#tick())
  }

  #tick(): void {
    this.#cancelTick = undefined
    for (const { notice, peers } of this.#reported.values())
      for (const peer of peers) this.#deps.outbox.post(peer, 0, notice)
    for (const { bySender } of this.#received.values())
      for (const [sender, write] of bySender) {
        write.silentTicks++
        if (write.silentTicks > SILENT_TICKS_MAX) this.#forget(sender, write.notice)
      }
    this.#tickLater()
  }

  #forget(sender: PeerId, notice: Notice): void {
    if (notice.kind !== 'queued') this.#deps.onAbandoned(this.#writeOf(notice))
    this.#receive(sender, { ...notice, stamp: 0 })
  }
}

/** All versions of a cache write the same row (deletes.md T8). */
export function rowName(namespace: string, key: string): string {
  return recordName(withoutVersion(namespace), key)
}
