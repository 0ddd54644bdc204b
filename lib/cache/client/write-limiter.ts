/**
 * Limits the writes under way to each primary. The others wait here in order, so a burst is slowed down and does not
 * fail (requests.md Q11).
 *
 *   write ─▶ its window has capacity, and no write waits ─▶ under way ─▶ it completes, and the oldest waiting write begins
 *         └▶ otherwise it waits ─▶ too many wait, or its time is up: it is refused
 *
 * Large writes have a window of their own, as they have a lane of their own. But a write follows a waiting write of its
 * key into any window. Otherwise a deleted value would come back:
 *
 *   1. A `set` waits for A ─ A crashes ─ a `delete` finds the window of B empty, and is made ─ the `set` begins.
 */
import { inThisContext } from '../../base/async.ts'
import { recordName } from '../../base/bytes.ts'
import type { Clock } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { SequenceMap } from '../../base/sequence-map.ts'
import { DeadlineEntry, DeadlineQueue } from '../../cluster/rpc/deadlines.ts'
import { BULK_FROM_BYTES } from '../../cluster/rpc/outbox.ts'
import type { RecordKey } from '../../store/scan.ts'

const OPEN_MAX = 16_384
/** Half of a lane, and half of all lanes together (`cluster/rpc/outbox.ts`). Replies and copies need the rest. */
const OPEN_BYTES_MAX = 16 * 1024 ** 2
const OPEN_BYTES_TOTAL_MAX = 64 * 1024 ** 2
/** On a narrow link, a window shrinks to the bytes that arrive within this time. More would all arrive too late. */
const UNDER_WAY_MS = 500
/** A process with long turns looks like a narrow link. A lane carries about this much in one turn. */
const OPEN_BYTES_MIN = 512 * 1024
/** These two limits hold for all windows together. */
const WAITING_MAX = 131_072
const WAITING_BYTES_MAX = 256 * 1024 ** 2

/** The capacity that a write needs. */
export interface Claim {
  readonly window: Window
  /** 0 once the primary has them. */
  bytes: number
  /** When the write began, and the bytes of its window then. Undefined if they were few. */
  began: { readonly atMs: number; readonly openBytes: number } | undefined
}

interface Window {
  readonly primary: PeerId
  readonly waiting: SequenceMap<WaitingWrite>
  /** The number of waiting writes, and of those whose wait has ended in this turn. A new write must not pass them. */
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
  /** A window exists while it has open writes. */
  readonly #small = new Map<PeerId, Window>()
  readonly #large = new Map<PeerId, Window>()
  /** The keys of the late writes, by their record names. */
  readonly #lateKeys = new Map<string, { readonly window: Window; count: number }>()
  readonly #deadlines: DeadlineQueue<WaitingWrite>
  readonly #clock: Clock
  #openBytes = 0
  #waitingBytes = 0
  #lastNumber = 0

  constructor(clock: Clock) {
    this.#clock = clock
    this.#deadlines = new DeadlineQueue(clock, write => this.#endWait(write, false))
  }

  /** The window in which a write of this key waits. */
  waitingIn({ namespace, key }: RecordKey): Window | undefined {
    return this.#lateKeys.size === 0 ? undefined : this.#lateKeys.get(recordName(namespace, key))?.window
  }

  /** `primary` is undefined if it is no other member. Such a write mostly needs no capacity. */
  claim(name: RecordKey, primary: PeerId | undefined, bytes: number): Claim | undefined {
    const window = this.waitingIn(name) ?? (primary === undefined ? undefined : this.#windowOf(primary, bytes))
    return window && { window, bytes, began: undefined }
  }

  /** False if the write must wait. */
  take(claim: Claim): boolean {
    return claim.window.late === 0 && this.#takeCapacity(claim)
  }

  /**
   * Waits after `take` has failed. With capacity, `onEnd` must begin the write at once. It runs in the caller's async
   * context.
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

  /** The primary has the write. It may wait there for a backup that hangs, but its bytes have left the link. */
  arrived(claim: Claim): void {
    this.#resize(claim)
    claim.window.openBytes -= claim.bytes
    this.#openBytes -= claim.bytes
    claim.bytes = 0
    this.#beginWaiting(claim.window)
  }

  ended(claim: Claim): void {
    const { window } = claim
    window.open--
    this.arrived(claim)
    if (window.open > 0) return
    for (const windows of [this.#small, this.#large])
      if (windows.get(window.primary) === window) windows.delete(window.primary)
  }

  /** Estimates the speed of the link: the bytes ahead of this write, divided by its time. A failed write counts too. */
  #resize({ window, began, bytes }: Claim): void {
    if (began === undefined || bytes === 0) return
    const bytesPerMs = began.openBytes / (this.#clock.monotonic() - began.atMs)
    window.bytesMax = Math.min(Math.max(bytesPerMs * UNDER_WAY_MS, OPEN_BYTES_MIN), OPEN_BYTES_MAX)
  }

  /** Beyond the total, each window keeps capacity for one request. So it never waits for the primaries of other windows. */
  #takeCapacity(claim: Claim): boolean {
    const { window, bytes } = claim
    const bytesMax = this.#openBytes < OPEN_BYTES_TOTAL_MAX ? window.bytesMax : BULK_FROM_BYTES
    if (window.open >= OPEN_MAX || window.openBytes >= bytesMax) return false
    window.open++
    window.openBytes += bytes
    this.#openBytes += bytes
    if (window.openBytes >= OPEN_BYTES_MIN) claim.began = { atMs: this.#clock.monotonic(), openBytes: window.openBytes }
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

  #windowOf(primary: PeerId, bytes: number): Window {
    const windows = bytes > BULK_FROM_BYTES ? this.#large : this.#small
    let window = windows.get(primary)
    if (window === undefined) {
      window = { primary, waiting: new SequenceMap(), late: 0, open: 0, openBytes: 0, bytesMax: OPEN_BYTES_MAX }
      windows.set(primary, window)
    }
    return window
  }
}
