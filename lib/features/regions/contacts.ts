/**
 * Maintains this member's links to other regions. One link per region is enough, whichever side has dialled it. Its
 * other end, the *contact*, can be any member there, and forwards changes to their primaries (`gateway.ts`). Regions
 * therefore need no full mesh of links, and no knowledge of each other's placement.
 *
 * Contacts are in no view, and get neither pings nor gossip, so a bad path between two regions does not affect
 * membership inside them.
 */

import { within } from '../../base/async.ts'
import type { DiscoverySource } from '../../base/ports/discovery.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import { type Address, ConnectionRefused, type PeerId, type Transport } from '../../base/ports/transport.ts'
import { errorText } from '../../base/thrown.ts'
import { expandEach, findInTime } from '../../cluster/discovery/sources.ts'
import type { Context } from '../../cluster/topology/context.ts'

const TICK_MS = 2_000
/** A contact is dropped after this long without a frame. It normally sends one at least every two seconds. */
const SILENT_MS_MAX = 5_000
/** A contact is awake if its last frame is more recent than this: the heartbeat interval, plus the travel time. */
const AWAKE_MS_MAX = TICK_MS + 500
/** The failure of a source is logged again after this time. */
const QUIET_MS = 600_000
/** Maximum number of addresses that one search dials. */
const DIALS_MAX = 32
/** A starting region waits only 5 s for a contact, so the first search dials the next address after this time. */
const NEXT_DIAL_MS = 500
/** A contact is steady once its link is this old: twice the time that the backlog of a cut takes to arrive. */
const STEADY_MS = 10_000

export interface ContactsDeps extends Pick<Context, 'clock' | 'random' | 'links' | 'outbox' | 'log' | 'throttledLog'> {
  readonly transport: Transport
  /** Where to look for members of each other region. */
  readonly sources: ReadonlyMap<string, readonly DiscoverySource[]>
}

export class Contacts {
  readonly #deps: ContactsDeps
  readonly #contacts = new Map<PeerId, { readonly region: string; readonly upAtMs: number }>()
  /** Why the latest dial to each region has failed. */
  readonly #failures = new Map<string, string>()
  /** The last answer of each source. The members are still there while DNS fails. */
  readonly #lastFound = new Map<DiscoverySource, Address[]>()
  #cancelTick: Cancel = () => {}
  #isRunning = false
  /** The running searches that began when a contact was lost. */
  #replacements = 0
  readonly #stopped = new AbortController()

  constructor(deps: ContactsDeps) {
    this.#deps = deps
    deps.links.contactUp.on(({ peer, region }) => this.#contacts.set(peer, { region, upAtMs: deps.clock.monotonic() }))
    deps.links.contactDown.on(peer => {
      this.#contacts.delete(peer)
      if (!this.#isRunning) return
      this.#replacements++
      void this.#search().finally(() => this.#replacements--)
    })
  }

  start(): void {
    this.#isRunning = true
    this.#tick(true)
  }

  stop(): void {
    this.#isRunning = false
    this.#stopped.abort()
    this.#cancelTick()
  }

  /** A member of the region to which changes can be sent. */
  in(region: string): PeerId | undefined {
    for (const [peer, its] of this.#contacts) if (its.region === region) return peer
    return undefined
  }

  /**
   * Like `in`, but only if the contact has sent a frame recently. A read must not wait for a region that is cut off.
   */
  awakeIn(region: string): PeerId | undefined {
    const { clock, links } = this.#deps
    const contact = this.in(region)
    const isAwake = contact !== undefined && clock.monotonic() - links.lastReceivedAtMs(contact) < AWAKE_MS_MAX
    return isAwake ? contact : undefined
  }

  /** The region has a contact that is awake. Any running search or greeting counts too, because it may bring one. */
  mayReach(region: string): boolean {
    return this.awakeIn(region) !== undefined || this.#replacements > 0 || this.#deps.links.hasPendingHello
  }

  /** Whether the region has been connected for long enough to send what it changed during a cut. */
  isSteadyIn(region: string): boolean {
    const contact = this.awakeIn(region)
    return (
      contact !== undefined && this.#deps.clock.monotonic() - (this.#contacts.get(contact)?.upAtMs ?? 0) > STEADY_MS
    )
  }

  /** The address and the error of the latest failed dial. Undefined if the region has a contact, or none failed. */
  whyNoneIn(region: string): string | undefined {
    return this.in(region) === undefined ? this.#failures.get(region) : undefined
  }

  /** The contact has not answered. Another one takes its place. */
  drop(contact: PeerId): void {
    this.#deps.transport.close(contact, 'silent for too long')
  }

  #tick(isFirst = false): void {
    const { clock, links, outbox } = this.#deps
    for (const contact of this.#contacts.keys())
      if (clock.monotonic() - links.lastReceivedAtMs(contact) > SILENT_MS_MAX) this.drop(contact)
      else outbox.sendHeartbeat(contact)
    void this.#search(isFirst)
    this.#cancelTick = clock.after(TICK_MS, () => this.#tick())
  }

  #search(isFirst = false): Promise<unknown> {
    const missing = [...this.#deps.sources.keys()].filter(region => this.in(region) === undefined)
    return Promise.all(missing.map(region => this.#dialOneIn(region, isFirst)))
  }

  /** Dials addresses in random order, so that the links spread over the region. A dial that hangs blocks no other. */
  async #dialOneIn(region: string, isFirst: boolean): Promise<void> {
    const { clock, random, transport, log } = this.#deps
    const found = await this.#addressesIn(region)
    for (let dials = 0; dials < DIALS_MAX && found.length > 0 && this.in(region) === undefined; dials++) {
      const [address = ''] = found.splice(random.integer(found.length), 1)
      const isOver = transport.connect(address, { anew: true }).then(
        () => true,
        (err: unknown) => {
          // The next tick tries again, and `regions.ts` warns if it takes long.
          this.#failures.set(region, `${address}: ${errorText(err)}`)
          log.debug({ err, region }, 'this member has no link to another region')
          // The first search goes on after any failure. Later ones only skip free ports, of which a range has many.
          return !isFirst && !(err instanceof ConnectionRefused)
        }
      )
      if (await (isFirst ? within(clock, NEXT_DIAL_MS, isOver) : isOver)) return
    }
  }

  /** A source that fails keeps its last answer, and a wrong address costs only itself. */
  async #addressesIn(region: string): Promise<Address[]> {
    const { clock, sources, throttledLog } = this.#deps
    const find = async (source: DiscoverySource): Promise<Address[]> => {
      const failed = (err: unknown): Address[] => {
        const what = `discovery '${source.name}' of the region '${region}'`
        const line = { err, type: what, code: 'CACHEMESH_DISCOVERY', quietMs: QUIET_MS }
        const message = `${what} failed and will be asked again: ${errorText(err)}. If it goes on, check that source.`
        if (this.#isRunning) throttledLog.warn(line, message)
        return this.#lastFound.get(source) ?? []
      }
      const found = await findInTime(source, clock, { signal: this.#stopped.signal }).catch(failed)
      this.#lastFound.set(source, found)
      return expandEach(found, failed)
    }
    return (await Promise.all((sources.get(region) ?? []).map(find))).flat()
  }
}
