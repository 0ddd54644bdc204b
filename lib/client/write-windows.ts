/**
 * Limits the writes under way to each primary. The others wait here in order, so a burst is slowed down and does not
 * fail (PROTOCOL Q11).
 *
 *   write ─▶ its window has room, and no write waits ─▶ under way ─▶ it ends, and the oldest waiting write begins
 *         └▶ otherwise it waits ─▶ too many wait, or its time is up: it is refused
 *
 * Large writes have a window of their own, as they have a lane of their own. So a small write never waits for them.
 */
import { inThisContext } from '../base/async.ts'
import { RisingMap } from '../base/rising-map.ts'
import type { Clock } from '../ports/runtime.ts'
import type { PeerId } from '../ports/transport.ts'
import { Deadlines, Wait } from '../rpc/deadlines.ts'
import { BULK_FROM_BYTES } from '../rpc/outbox.ts'

/** The write log of the primary knows as many (`partition/write-log.ts`). */
const OPEN_MAX = 16_384
/** Half of a lane (`rpc/outbox.ts`). Replies and copies need the rest. */
const OPEN_BYTES_MAX = 16 * 1024 ** 2
/** These two limits hold for all windows together. */
const WAITING_MAX = 131_072
const WAITING_BYTES_MAX = 256 * 1024 ** 2

/** The room that a write needs. */
export interface Claim {
  readonly primary: PeerId
  readonly bytes: number
}

interface Window {
  open: number
  openBytes: number
  /** Writes that have waited, and begin later in this turn. A new write must not pass them. */
  beginning: number
  readonly waiting: RisingMap<WaitingWrite>
}

interface WaitingWrite extends Wait {
  readonly number: number
  readonly claim: Claim
  readonly onEnd: (hasRoom: boolean) => void
}

export class WriteWindows {
  /** A window exists while it has open writes. */
  readonly #small = new Map<PeerId, Window>()
  readonly #large = new Map<PeerId, Window>()
  readonly #deadlines: Deadlines<WaitingWrite>
  #waitingBytes = 0
  #lastNumber = 0

  constructor(clock: Clock) {
    this.#deadlines = new Deadlines(clock, write => this.#endWait(write, false))
  }

  /** False if the write must wait. */
  take(claim: Claim): boolean {
    const window = this.#windowOf(claim)
    return window.beginning === 0 && takeRoom(window, claim)
  }

  /** Waits after `take` has failed. With room, `onEnd` must begin the write at once. It runs in the caller's async context. */
  wait(claim: Claim, waitMs: number, onEnd: (hasRoom: boolean) => void): void {
    if (this.#deadlines.size >= WAITING_MAX || this.#waitingBytes >= WAITING_BYTES_MAX) return onEnd(false)
    const window = this.#windowOf(claim)
    const later = inThisContext((hasRoom: boolean) => {
      if (hasRoom) window.beginning--
      onEnd(hasRoom)
    })
    const write = Object.assign(new Wait(), { number: ++this.#lastNumber, claim, onEnd: later })
    window.waiting.set(write.number, write)
    this.#waitingBytes += claim.bytes
    this.#deadlines.set(write, waitMs)
    this.#beginWaiting(window)
  }

  /** The write has ended. */
  release(claim: Claim): void {
    const window = this.#windowOf(claim)
    window.open--
    window.openBytes -= claim.bytes
    this.#beginWaiting(window)
    if (window.open === 0) this.#windowsFor(claim).delete(claim.primary)
  }

  #beginWaiting(window: Window): void {
    const { waiting } = window
    while (waiting.size > 0) {
      const write = waiting.get(waiting.first as number) as WaitingWrite
      if (!takeRoom(window, write.claim)) return
      window.beginning++
      this.#endWait(write, true)
    }
  }

  #endWait(write: WaitingWrite, hasRoom: boolean): void {
    this.#windowOf(write.claim).waiting.delete(write.number)
    this.#waitingBytes -= write.claim.bytes
    this.#deadlines.clear(write)
    if (this.#deadlines.size === 0) this.#deadlines.removeIdle()
    write.onEnd(hasRoom)
  }

  #windowOf(claim: Claim): Window {
    const windows = this.#windowsFor(claim)
    let window = windows.get(claim.primary)
    if (window === undefined) {
      window = { open: 0, openBytes: 0, beginning: 0, waiting: new RisingMap() }
      windows.set(claim.primary, window)
    }
    return window
  }

  #windowsFor({ bytes }: Claim): Map<PeerId, Window> {
    return bytes > BULK_FROM_BYTES ? this.#large : this.#small
  }
}

/** The last write may go beyond the limit of bytes. So a window that is full for one write is full for all. */
function takeRoom(window: Window, { bytes }: Claim): boolean {
  if (window.open >= OPEN_MAX || window.openBytes >= OPEN_BYTES_MAX) return false
  window.open++
  window.openBytes += bytes
  return true
}
