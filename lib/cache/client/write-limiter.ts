/**
 * Backpressure for writes: limits the writes in flight to each primary to a window. Further writes wait here in order,
 * so that a burst slows down instead of failing. A read that finds no capacity retries after a pause, but the writes of
 * one key would change their order that way. Smaller batches for `setMany` were slower, and do not help a
 * `Promise.all`.
 *
 *   write ─▶ its window has capacity, and no queue ─▶ in flight ─▶ it completes, and the oldest waiting write starts
 *         └▶ otherwise it waits ─▶ the queue is full, or the wait times out ─▶ refused
 *
 * Large writes have their own window, because they use their own lane of the link. But if an earlier write of the same
 * key is waiting, a write queues behind it, whichever window that is. Otherwise a deleted value could come back:
 *
 *   A `set` waits for A ─ A crashes ─ a `delete` finds the window of B empty, and is applied ─ the `set` starts.
 *
 * Local writes, whose primary is this member, have a window too if they wait for backups. It limits only their number.
 *
 * A write gets its id and begins its TTL only when it starts, so a refused one has had no effect. A read or a clear may
 * overtake a waiting write. A write never waits if the origin already has its change (loads.md F7), because a refusal
 * would leave the old value in the cache. For the same reason, an overloaded process does not refuse a `deleteMany`
 * early, although it may then be applied and fail with `ERR_MESH_BACKUPS`.
 */
import { inThisContext } from '../../base/async.ts'
import { recordName } from '../../base/bytes.ts'
import type { Clock } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { SequenceMap } from '../../base/sequence-map.ts'
import { DeadlineEntry, DeadlineQueue } from '../../cluster/rpc/deadlines.ts'
import { BULK_FROM_BYTES } from '../../cluster/rpc/outbox.ts'
import type { RecordKey } from '../../store/scan.ts'

/** Maximum number of writes in flight to another primary, and of local ones. */
const IN_FLIGHT_MAX = 16_384
const LOCAL_IN_FLIGHT_MAX = 32_768
/**
 * Maximum number of writes that all other members together have in flight to one primary. With its local writes, they
 * stay below the number that may wait there for backups (`replication/write-acks.ts`).
 */
const ALL_SENDERS_IN_FLIGHT_MAX = 65_536
/** A sender's share of that in a very large mesh, where a smaller one would limit its throughput. */
const SENDER_SHARE_MIN = 1_024
/**
 * Maximum bytes in flight in one window, and in all windows: half of a lane, and half of all lanes together
 * (`cluster/rpc/outbox.ts`). Replies and replication need the rest.
 */
const IN_FLIGHT_BYTES_MAX = 16 * 1024 ** 2
const IN_FLIGHT_BYTES_TOTAL_MAX = 64 * 1024 ** 2
/**
 * On a slow link, a window shrinks to the bytes that arrive within this time. With more in flight, all would be late.
 */
const IN_FLIGHT_MS = 500
/**
 * The smallest window, about what a lane carries in one turn. It is needed because long turns look like a slow link.
 */
const WINDOW_BYTES_MIN = 512 * 1024
/** Maximum number and bytes of waiting writes, over all windows. Further writes are refused. */
const WAITING_MAX = 131_072
const WAITING_BYTES_MAX = 256 * 1024 ** 2

/** Stands for this member as the primary of a write. */
export const LOCAL = Symbol('local')
export type Target = PeerId | typeof LOCAL

/** The capacity that a write needs. */
export interface Claim {
  readonly window: Window
  /** The size of the write. 0 once the primary has received the write. */
  bytes: number
  /** When the write started, and the bytes in flight in its window then. Undefined if too few to estimate the speed. */
  began: { readonly atMs: number; readonly openBytes: number } | undefined
}

interface Window {
  /** Undefined for the window of local writes. */
  readonly primary: PeerId | undefined
  readonly openMax: number
  readonly waiting: SequenceMap<WaitingWrite>
  /**
   * The number of waiting writes, including those whose wait has ended but that have not started yet. A new write must
   * not overtake them.
   */
  late: number
  open: number
  openBytes: number
  bytesMax: number
}

interface WaitingWrite extends DeadlineEntry {
  readonly number: number
  readonly claim: Claim
  readonly onEnd: (hasCapacity: boolean) => void
}

export class WriteLimiter {
  readonly #local = emptyWindow(undefined, LOCAL_IN_FLIGHT_MAX)
  /** The window of another primary exists while it has open writes. */
  readonly #small = new Map<PeerId, Window>()
  readonly #large = new Map<PeerId, Window>()
  /** The keys of the writes that `Window.late` counts, by record name. */
  readonly #lateKeys = new Map<string, { readonly window: Window; count: number }>()
  readonly #deadlines: DeadlineQueue<WaitingWrite>
  readonly #clock: Clock
  readonly #memberCount: () => number
  #openBytes = 0
  #waitingBytes = 0
  #lastNumber = 0

  constructor(clock: Clock, memberCount: () => number) {
    this.#clock = clock
    this.#memberCount = memberCount
    this.#deadlines = new DeadlineQueue(clock, write => this.#endWait(write, false))
  }

  /** The window in which a write of this key waits. */
  waitingIn({ namespace, key }: RecordKey): Window | undefined {
    return this.#lateKeys.size === 0 ? undefined : this.#lateKeys.get(recordName(namespace, key))?.window
  }

  /** Without a `target`, a write needs no capacity, unless it has to queue behind an earlier write of its key. */
  claim(name: RecordKey, target: Target | undefined, bytes: number): Claim | undefined {
    const window = this.waitingIn(name) ?? (target === undefined ? undefined : this.#windowOf(target, bytes))
    return window && { window, bytes, began: undefined }
  }

  /** Takes capacity for a write. Returns false if the write must wait. */
  take(claim: Claim): boolean {
    return claim.window.late === 0 && this.#takeCapacity(claim)
  }

  /**
   * Queues a write for which `take` has failed. `onEnd` runs in the caller's async context. If it gets capacity, it
   * must start the write immediately.
   */
  wait({ namespace, key }: RecordKey, claim: Claim, waitMs: number, onEnd: (hasCapacity: boolean) => void): void {
    if (this.#deadlines.size >= WAITING_MAX || this.#waitingBytes >= WAITING_BYTES_MAX) return onEnd(false)
    const { window } = claim
    const name = recordName(namespace, key)
    this.#countLate(name, window, 1)
    const later = inThisContext((hasCapacity: boolean) => {
      this.#countLate(name, window, -1)
      onEnd(hasCapacity)
    })
    const write = Object.assign(new DeadlineEntry(), { number: ++this.#lastNumber, claim, onEnd: later })
    window.waiting.set(write.number, write)
    this.#waitingBytes += claim.bytes
    this.#deadlines.set(write, waitMs)
    this.#beginWaiting(window)
  }

  /**
   * Frees the bytes of a write that the primary has received. The write may still wait there for a slow backup, but it
   * no longer occupies the link.
   */
  arrived(claim: Claim): void {
    this.#resize(claim)
    const bytes = linkBytesOf(claim)
    claim.window.openBytes -= bytes
    this.#openBytes -= bytes
    claim.bytes = 0
    this.#beginWaiting(claim.window)
  }

  ended(claim: Claim): void {
    const { window } = claim
    window.open--
    this.arrived(claim)
    if (window.open > 0 || window.primary === undefined) return
    for (const windows of [this.#small, this.#large])
      if (windows.get(window.primary) === window) windows.delete(window.primary)
  }

  /**
   * Sizes the window by the speed of the link, estimated as the bytes in flight when this write started, divided by its
   * duration. A failed write counts too.
   */
  #resize({ window, began, bytes }: Claim): void {
    if (began === undefined || bytes === 0) return
    const bytesPerMs = began.openBytes / (this.#clock.monotonic() - began.atMs)
    window.bytesMax = Math.min(Math.max(bytesPerMs * IN_FLIGHT_MS, WINDOW_BYTES_MIN), IN_FLIGHT_BYTES_MAX)
  }

  /**
   * Once the total limit is reached, each window still admits one request, so that slow primaries cannot block writes
   * to the others.
   */
  #takeCapacity(claim: Claim): boolean {
    const { window } = claim
    const bytes = linkBytesOf(claim)
    const bytesMax = this.#openBytes < IN_FLIGHT_BYTES_TOTAL_MAX ? window.bytesMax : BULK_FROM_BYTES
    if (window.open >= window.openMax || window.openBytes >= bytesMax) return false
    window.open++
    window.openBytes += bytes
    this.#openBytes += bytes
    if (window.openBytes >= WINDOW_BYTES_MIN)
      claim.began = { atMs: this.#clock.monotonic(), openBytes: window.openBytes }
    return true
  }

  #beginWaiting({ waiting }: Window): void {
    while (waiting.size > 0) {
      const write = waiting.get(waiting.first as number) as WaitingWrite
      if (!this.#takeCapacity(write.claim)) return
      this.#endWait(write, true)
    }
  }

  #endWait(write: WaitingWrite, hasCapacity: boolean): void {
    write.claim.window.waiting.delete(write.number)
    this.#waitingBytes -= write.claim.bytes
    this.#deadlines.clear(write)
    if (this.#deadlines.size === 0) this.#deadlines.removeIdle()
    write.onEnd(hasCapacity)
  }

  #countLate(name: string, window: Window, by: 1 | -1): void {
    const ofKey = this.#lateKeys.get(name) ?? { window, count: 0 }
    ofKey.count += by
    window.late += by
    if (ofKey.count > 0) this.#lateKeys.set(name, ofKey)
    else this.#lateKeys.delete(name)
  }

  #windowOf(primary: Target, bytes: number): Window {
    if (primary === LOCAL) return this.#local
    const windows = bytes > BULK_FROM_BYTES ? this.#large : this.#small
    let window = windows.get(primary)
    if (window === undefined) {
      window = emptyWindow(primary, senderShareOf(this.#memberCount()))
      windows.set(primary, window)
    }
    return window
  }
}

function emptyWindow(primary: PeerId | undefined, openMax: number): Window {
  return { primary, openMax, waiting: new SequenceMap(), late: 0, open: 0, openBytes: 0, bytesMax: IN_FLIGHT_BYTES_MAX }
}

/** The number of writes that one member may have in flight to another primary. */
function senderShareOf(memberCount: number): number {
  const share = Math.floor(ALL_SENDERS_IN_FLIGHT_MAX / Math.max(1, memberCount - 1))
  return Math.min(Math.max(share, SENDER_SHARE_MIN), IN_FLIGHT_MAX)
}

/** The bytes that count against the window. A local write uses no link. */
function linkBytesOf({ window, bytes }: Claim): number {
  return window.primary === undefined ? 0 : bytes
}
