/**
 * Handles the start of a region, at both ends (regions.md R8). A region whose processes have all exited has lost
 * everything that it received, and the other regions cannot detect that. Each starting member therefore reports since
 * when its region has been serving, and waits until the others have sent what it lacks.
 *
 *   here ── serves since 9:14 ─▶ contact there ─▶ all members there: 9:14 is new, so resend everything
 *     ◀── everything is sent ──────────┘
 *
 * Until then, a value that is missing here may exist there. A write that started from an empty value would be the later
 * one, and replace it in all regions. Members therefore delay their readiness, and primaries refuse such writes. A
 * region that can reach no other one starts alone.
 */
import { waitUntil } from '../../base/async.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Contacts } from './contacts.ts'
import type { RegionFollower } from './region-follower.ts'
import type { RegionWaits } from './region-waits.ts'

/** The other region replies within this time, even if it has not sent everything yet. */
const RESEND_MS_MAX = 2_000
const ANSWER_MS_MAX = 3_000
/** A region counts as unreachable after this long without a contact. */
const ALONE_MS = 5_000
/** Maximum wait for forgotten changes to be reported to the other region, and for all members to learn of that. */
const FORGOTTEN_MS_MAX = 10_000
/** Maximum time after the start for which writes are refused, as after a loss of replicas (requests.md Q8). */
const SYNC_WAIT_MS_MAX = 60_000

export interface RegionStartDeps
  extends Pick<Context, 'clock' | 'meshClock' | 'client' | 'server' | 'links' | 'topology'> {
  readonly contacts: Pick<Contacts, 'in'>
  readonly followers: readonly RegionFollower[]
  readonly waits: Pick<RegionWaits, 'missing'>
}

export class RegionStart {
  readonly #deps: RegionStartDeps
  /** The regions that may have more to send, and when this member last had a contact there. */
  readonly #unsynced = new Map<RegionFollower, number>()
  readonly #requestsInFlight = new Set<RegionFollower>()
  /** Since when this member has had a contact in each region. */
  readonly #linkedMs = new Map<RegionFollower, number>()

  constructor(deps: RegionStartDeps) {
    this.#deps = deps
    const { links, server, topology, waits, followers } = deps
    for (const follower of followers) this.#unsynced.set(follower, Number.POSITIVE_INFINITY)
    server.handle('regionStarted', (peer, { sinceMs }, respond) => {
      const region = links.regionOf(peer) ?? ''
      void waits.missing([{ region, sinceMs }], RESEND_MS_MAX).then(missing => {
        const isTold = missing.length === 0 && topology.dataMembers().length > 0
        respond({ type: 'regionTold', isTold, sinceMs: topology.servesSinceMs() })
      })
      return undefined
    })
  }

  /**
   * Resolves when this member may take partitions. The first member of a region waits for a contact, to adopt the clock
   * of another region. Otherwise this start could appear earlier than the previous one. It need not wait if a leaving
   * member is present, which has that clock too.
   */
  start(): Promise<void> {
    const { clock, contacts, topology } = this.#deps
    const beganMs = clock.monotonic()
    for (const follower of this.#unsynced.keys()) this.#unsynced.set(follower, beganMs)
    const hasContact = (): boolean => [...this.#unsynced.keys()].some(({ region }) => contacts.in(region) !== undefined)
    return waitUntil(
      clock,
      beganMs + ALONE_MS,
      () => topology.isServed() || topology.isAnyHandingOver() || hasContact()
    )
  }

  /** Reports the start to each region that may have more to send. */
  look(): void {
    const { clock, contacts, topology } = this.#deps
    for (const follower of this.#unsynced.keys()) {
      const contact = contacts.in(follower.region)
      if (contact === undefined) {
        this.#linkedMs.delete(follower)
        continue
      }
      this.#unsynced.set(follower, clock.monotonic())
      if (this.#mustReportForgottenFirst(follower)) continue
      const sinceMs = topology.servesSinceMs()
      if (Number.isFinite(sinceMs) && !this.#requestsInFlight.has(follower))
        void this.#reportStart(follower, contact, sinceMs)
    }
  }

  /**
   * Forgotten changes must be reported before the start is. Otherwise the other region would resend all its copies,
   * including those whose deletes were forgotten here (regions.md R9).
   */
  #mustReportForgottenFirst(follower: RegionFollower): boolean {
    const { clock, meshClock } = this.#deps
    const linkedMs = this.#linkedMs.get(follower) ?? clock.monotonic()
    this.#linkedMs.set(follower, linkedMs)
    return meshClock.isFromFiles && follower.cursors.hasForgotten && clock.monotonic() - linkedMs < FORGOTTEN_MS_MAX
  }

  async #reportStart(follower: RegionFollower, contact: PeerId, sinceMs: number): Promise<void> {
    this.#requestsInFlight.add(follower)
    const request = { type: 'regionStarted', sinceMs } as const
    const reply = await this.#deps.client.request(contact, request, { timeoutMs: ANSWER_MS_MAX })
    this.#requestsInFlight.delete(follower)
    if (reply.type !== 'regionTold') return
    follower.servesSince(reply.sinceMs)
    if (reply.isTold) this.#unsynced.delete(follower)
  }

  /** A region that may still send a value that is missing here, and the maximum time that a write must wait for it. */
  notSynced(): MessageOf<'regionNotSynced'> | undefined {
    if (this.#unsynced.size === 0) return undefined
    const { clock, meshClock, topology } = this.#deps
    const leftMs = Math.min(SYNC_WAIT_MS_MAX, topology.servesSinceMs() + SYNC_WAIT_MS_MAX - meshClock.now())
    const reachable = [...this.#unsynced].find(([, reachedMs]) => clock.monotonic() - reachedMs < ALONE_MS)
    return reachable && leftMs > 0 ? { type: 'regionNotSynced', region: reachable[0].region, leftMs } : undefined
  }
}
