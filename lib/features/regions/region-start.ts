/**
 * The start of a region, at both ends (regions.md R8). A region whose processes all exited has lost what it was told, and no
 * other one notices that. So each member that starts tells the others since when its region serves, and asks for the rest.
 *
 *   here ── serves since 9:14 ─▶ contact there ─▶ all members there: 9:14 is new, so tell everything again
 *     ◀── everything is told ──────────┘
 *
 * Until then, a value that is missing here may exist there. A write that began it anew would be the later one, and replace
 * it in all regions. So members are not ready yet, and primaries refuse such writes. A region that can reach no other one
 * starts alone.
 */
import { waitUntil } from '../../base/async.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Contacts } from './contacts.ts'
import type { RegionFollower } from './region-follower.ts'
import type { RegionWaits } from './region-waits.ts'

/** The other region answers by then, even if it has not told everything. */
const TELL_MS_MAX = 2_000
const ANSWER_MS_MAX = 3_000
/** A region without a contact for so long cannot be reached. */
const ALONE_MS = 5_000
/** Forgotten changes are told by then, and all members have heard so. */
const FORGOTTEN_MS_MAX = 10_000
/** No write is refused for longer after the start, as after a loss of replicas (requests.md Q8). */
const SYNC_WAIT_MS_MAX = 60_000

export interface RegionStartDeps
  extends Pick<Context, 'clock' | 'meshClock' | 'client' | 'server' | 'links' | 'topology'> {
  readonly contacts: Pick<Contacts, 'in'>
  readonly followers: readonly RegionFollower[]
  readonly waits: Pick<RegionWaits, 'missing'>
}

export class RegionStart {
  readonly #deps: RegionStartDeps
  /** The regions that may have more to tell, and when this member last had a contact there. */
  readonly #unsynced = new Map<RegionFollower, number>()
  readonly #asked = new Set<RegionFollower>()
  /** Since when this member has had a contact in each region. */
  readonly #linkedMs = new Map<RegionFollower, number>()

  constructor(deps: RegionStartDeps) {
    this.#deps = deps
    const { links, server, topology, waits, followers } = deps
    for (const follower of followers) this.#unsynced.set(follower, Number.POSITIVE_INFINITY)
    server.handle('regionStarted', (peer, { sinceMs }, respond) => {
      const region = links.regionOf(peer) ?? ''
      void waits.missing([{ region, sinceMs }], TELL_MS_MAX).then(missing => {
        const isTold = missing.length === 0 && topology.dataMembers().length > 0
        respond({ type: 'regionTold', isTold, sinceMs: topology.servesSinceMs() })
      })
      return undefined
    })
  }

  /**
   * Resolves when this member may take partitions. The first one of a region takes over the clock of another region before
   * that. Otherwise this start may seem to be earlier than the last one. A leaving member has that clock too.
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

  /** Asks all regions that may have more to tell. */
  look(): void {
    const { clock, contacts, topology } = this.#deps
    for (const follower of this.#unsynced.keys()) {
      const contact = contacts.in(follower.region)
      if (contact === undefined) {
        this.#linkedMs.delete(follower)
        continue
      }
      this.#unsynced.set(follower, clock.monotonic())
      if (this.#mustTellFirst(follower)) continue
      const sinceMs = topology.servesSinceMs()
      if (Number.isFinite(sinceMs) && !this.#asked.has(follower)) void this.#ask(follower, contact, sinceMs)
    }
  }

  /** The other region would send all its copies again, also those whose deletes are forgotten here (regions.md R9). */
  #mustTellFirst(follower: RegionFollower): boolean {
    const { clock, meshClock } = this.#deps
    const linkedMs = this.#linkedMs.get(follower) ?? clock.monotonic()
    this.#linkedMs.set(follower, linkedMs)
    return meshClock.isFromFiles && follower.cursors.hasForgotten && clock.monotonic() - linkedMs < FORGOTTEN_MS_MAX
  }

  async #ask(follower: RegionFollower, contact: PeerId, sinceMs: number): Promise<void> {
    this.#asked.add(follower)
    const request = { type: 'regionStarted', sinceMs } as const
    const reply = await this.#deps.client.ask(contact, request, { timeoutMs: ANSWER_MS_MAX })
    this.#asked.delete(follower)
    if (reply.type !== 'regionTold') return
    follower.servesSince(reply.sinceMs)
    if (reply.isTold) this.#unsynced.delete(follower)
  }

  /** A region that may still tell this one a missing value, and for how long a write has to wait for that at most. */
  notSynced(): MessageOf<'regionNotSynced'> | undefined {
    if (this.#unsynced.size === 0) return undefined
    const { clock, meshClock, topology } = this.#deps
    const leftMs = Math.min(SYNC_WAIT_MS_MAX, topology.servesSinceMs() + SYNC_WAIT_MS_MAX - meshClock.now())
    const reachable = [...this.#unsynced].find(([, reachedMs]) => clock.monotonic() - reachedMs < ALONE_MS)
    return reachable && leftMs > 0 ? { type: 'regionNotSynced', region: reachable[0].region, leftMs } : undefined
  }
}
