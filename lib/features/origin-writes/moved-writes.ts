/**
 * Writes on their way to the origin whose key has moved (loads.md F11). A previous primary, their *holder*, has queued
 * them or has issued their fencing tokens. They stay there, because a call of `writer` may be running. The holder tells
 * the present primary of each one, until it has completed.
 *
 *   1. A queues 2, and the origin has 1. The key moves to B.
 *   2. A tells B of the write. It answers the question of B for its log only after that (replication.md P3).
 *   3. B loads nothing, because it would get 1. It does not write 3 to the origin, because 2 would land over it.
 *   4. A has written 2 to the origin, and tells B.
 *
 * The holder repeats itself each second, and the others forget a write that it has not named for 3 s. So a lost link, a
 * stall and a crash need no rule of their own.
 */
import { recordName } from '../../base/bytes.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { Waiters } from '../../base/waiters.ts'
import { withoutVersion } from '../../cluster/placement/partitioner.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'

const TICK_MS = 1_000
/** Ticks are counted, and not the time. So a member that has stalled first reads its messages. */
const SILENT_TICKS_MAX = 3
/** Keys with writes at other members. A hundred queues of the default size have so many. */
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
interface HeardKey {
  readonly byHolder: Map<PeerId, { readonly notice: Notice; silentTicks: number }>
  readonly waiters: Waiters
}

export interface MovedWritesDeps extends Pick<Context, 'clock' | 'links' | 'outbox' | 'topology'> {
  /** The holder of this token has gone silent. The origin may have got its value. */
  readonly onAbandoned: (write: OpenWrite) => void
}

export class MovedWrites {
  readonly #deps: MovedWritesDeps
  /** The writes of this member. A member that was primary meanwhile hears of them too, because its own may wait. */
  readonly #told = new Map<string, { readonly notice: Notice; readonly peers: ReadonlySet<PeerId> }>()
  readonly #heard = new Map<string, HeardKey>()
  #cancelTick: Cancel | undefined

  constructor(deps: MovedWritesDeps) {
    this.#deps = deps
    deps.links.listen(['originWritePending'], (holder, notice) => this.#hear(holder, notice))
  }

  /** The open tokens of other members. Their callers will come to this one. */
  tokens(): OpenWrite[] {
    const tokens: OpenWrite[] = []
    for (const { byHolder } of this.#heard.values())
      for (const { notice } of byHolder.values()) if (notice.kind !== 'queued') tokens.push(this.#writeOf(notice))
    return tokens
  }

  #writeOf({ namespace, key, kind, stamp }: Notice): OpenWrite {
    return { namespace, key, kind, stamp, partition: this.#deps.topology.partitionOf(namespace, key) }
  }

  /** This version of the key may still reach the origin, or none if it is 0. False if no other member must know. */
  tell({ namespace, key, partition, kind = 'queued' }: OpenWrite, stamp: number): boolean {
    const { topology, outbox } = this.#deps
    const name = kind + recordName(namespace, key)
    const before = this.#told.get(name)
    const primary = topology.primaryOf(partition) ?? topology.self
    if (before === undefined && primary === topology.self) return false
    const peers = new Set(before?.peers).add(primary)
    peers.delete(topology.self)
    const notice = { type: 'originWritePending', namespace, key, kind, stamp } as const
    for (const peer of peers)
      if (before?.notice.stamp !== stamp || !before.peers.has(peer)) outbox.post(peer, 0, notice)
    if (stamp === 0) this.#told.delete(name)
    else this.#told.set(name, { notice, peers })
    this.#tickLater()
    return true
  }

  /** The versions of the key that other members hold, in whatever version of the cache. */
  stampsOf(namespace: string, key: string, kind: Notice['kind'] = 'queued'): number[] {
    const heard = this.#heardOf(namespace, key, kind)
    return heard === undefined ? [] : [...heard.byHolder.values()].map(({ notice }) => notice.stamp)
  }

  #heardOf(namespace: string, key: string, kind: Notice['kind'] = 'queued'): HeardKey | undefined {
    return this.#heard.size === 0 ? undefined : this.#heard.get(kind + rowName(namespace, key))
  }

  /** Tells the holders of queued writes that a call waits for them, or the queued write with this version. */
  urge(namespace: string, key: string, laterStamp = 0): void {
    for (const [holder, { notice }] of this.#heardOf(namespace, key)?.byHolder ?? [])
      this.#deps.outbox.post(holder, 0, { type: 'originWriteAwaited', namespace: notice.namespace, key, laterStamp })
  }

  /** Calls `onChange` once, when the queued versions change or keys have moved. Undefined if there are none. */
  whenChanged(namespace: string, key: string, onChange: () => void): Cancel | undefined {
    const waiters = this.#heardOf(namespace, key)?.waiters
    waiters?.add(onChange)
    return waiters && (() => waiters.delete(onChange))
  }

  wakeAll(): void {
    for (const { waiters } of this.#heard.values()) waiters.wakeAll()
  }

  stop(): void {
    this.#cancelTick?.()
    this.#cancelTick = () => {}
  }

  #hear(holder: PeerId, notice: Notice): void {
    const { namespace, key, kind, stamp } = notice
    const name = kind + rowName(namespace, key)
    const heard: HeardKey = this.#heard.get(name) ?? { byHolder: new Map(), waiters: new Waiters() }
    const before = heard.byHolder.get(holder)?.notice.stamp
    if (stamp === 0) heard.byHolder.delete(holder)
    else heard.byHolder.set(holder, { notice, silentTicks: 0 })
    if (heard.byHolder.size === 0) this.#heard.delete(name)
    else if (this.#heard.size < KEYS_MAX) this.#heard.set(name, heard)
    if (stamp !== before) heard.waiters.wakeAll()
    this.#tickLater()
  }

  #tickLater(): void {
    if (this.#told.size + this.#heard.size > 0) this.#cancelTick ??= this.#deps.clock.after(TICK_MS, () => this.#tick())
  }

  #tick(): void {
    this.#cancelTick = undefined
    for (const { notice, peers } of this.#told.values())
      for (const peer of peers) this.#deps.outbox.post(peer, 0, notice)
    for (const { byHolder } of this.#heard.values())
      for (const [holder, write] of byHolder)
        if (++write.silentTicks > SILENT_TICKS_MAX) this.#forget(holder, write.notice)
    this.#tickLater()
  }

  #forget(holder: PeerId, notice: Notice): void {
    if (notice.kind !== 'queued') this.#deps.onAbandoned(this.#writeOf(notice))
    this.#hear(holder, { ...notice, stamp: 0 })
  }
}

/** All versions of a cache write the same row (deletes.md T8). */
export function rowName(namespace: string, key: string): string {
  return recordName(withoutVersion(namespace), key)
}
