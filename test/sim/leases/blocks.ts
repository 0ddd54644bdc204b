/**
 * The knob `blocks` of `leases.ts`: members block their event loops again and again, as applications do. That is no
 * fault, so it excuses no stale read and no failed call. One member blocks at a time.
 */
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'
import type { LeaseCalls } from './lease-calls.ts'

/** A read is hedged after 25 ms. Together with the delay of a slow link, a short block is still no fault. */
const SHORT_MS = { min: 25, max: 60 }
const LONG_MS = { min: 60, max: 500 }
/** The share of the changes after which their primary blocks, before it can send what it has not sent yet. */
const AFTER_CHANGE_SHARE = 0.5
/** The share of the steps at which any member blocks. */
const ANY_TIME_SHARE = 0.01
/** The share of the blocks that begin right after their member has begun some reads. */
const OPEN_READS_SHARE = 0.5

export class Blocks {
  readonly #t: Cluster
  readonly #random: Random
  readonly #calls: LeaseCalls
  readonly #lengthMs: { readonly min: number; readonly max: number }
  readonly #spans: { readonly beganMs: number; readonly endsMs: number }[] = []
  #isOver = false

  constructor(t: Cluster, calls: LeaseCalls, { areLong }: { readonly areLong: boolean }) {
    this.#t = t
    this.#random = t.random.fork('blocks')
    this.#calls = calls
    this.#lengthMs = areLong ? LONG_MS : SHORT_MS
  }

  step(): void {
    if (this.#random.float() < ANY_TIME_SHARE) this.#blockAny()
  }

  /** The member that blocks now keeps its old table, while the others use the new one. */
  weightAnnounced(): void {
    this.#blockAny()
  }

  changeResolved(primary: number): void {
    if (this.#random.float() < AFTER_CHANGE_SHARE) void this.#block(primary)
  }

  /** No further block begins. */
  end(): void {
    this.#isOver = true
  }

  /** For how long members have blocked since then. */
  blockedMsSince(sinceMs: number): number {
    const overlapsMs = this.#spans.map(
      ({ beganMs, endsMs }) => Math.min(endsMs, this.#t.now) - Math.max(beganMs, sinceMs)
    )
    return overlapsMs.reduce((sum, ms) => sum + Math.max(0, ms), 0)
  }

  #blockAny(): void {
    const live = [...this.#t.meshes.keys()].filter(index => this.#t.isAlive(index))
    void this.#block(live[this.#random.integer(live.length)] as number)
  }

  /** The member reads as soon as it continues, before it has seen any message or timer. */
  async #block(member: number): Promise<void> {
    const t = this.#t
    if (this.#isOver || this.#calls.blocked !== undefined || member === -1) return
    const { min, max } = this.#lengthMs
    const blockMs = min + this.#random.float() * (max - min)
    this.#spans.push({ beganMs: t.now, endsMs: t.now + blockMs })
    // To a member that wakes up with reads in flight, their primaries look slow. So it hedges its next reads at once.
    if (this.#random.float() < OPEN_READS_SHARE) this.#calls.readAll(member)
    this.#calls.blocked = member
    // The member sends its requests first.
    await t.sleep(0)
    t.pause(member)
    await t.sleep(blockMs)
    t.resume(member)
    this.#calls.blocked = undefined
    this.#calls.readAll(member)
  }
}
