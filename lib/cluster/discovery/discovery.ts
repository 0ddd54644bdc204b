/**
 * Finds other members: announces this one, polls the discovery sources, and dials the addresses that they return.
 * Polling continues for the member's whole life, so that two meshes that were started separately still merge.
 *
 *   announce this member ─▶ round: query each source, and dial its new addresses ─▶ pause ─▶ next round
 *
 * A source only supplies addresses; the handshake authenticates whoever answers there. Every step has a deadline, and
 * the sources run concurrently, so a slow one does not delay the dials of another.
 */

import { within } from '../../base/async.ts'
import type { DiscoverySource } from '../../base/ports/discovery.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import { type Address, ConnectTimeout, type PeerId, type Transport } from '../../base/ports/transport.ts'
import { errorText } from '../../base/thrown.ts'
import type { Runtime } from '../rpc/runtime.ts'
import { AloneWarning } from './alone-warning.ts'
import { KnownAddresses } from './known-addresses.ts'
import { RefusalTracker, refusalsIn } from './refusal-tracker.ts'
import { expandEach, FIND_MS_MAX, findInTime } from './sources.ts'

/** Rounds are frequent while the mesh forms, and rare later. */
const EARLY_ROUND_EVERY_MS = 1_000
const EARLY_ROUNDS = 10
const LATE_ROUND_EVERY_MS = 5_000
/**
 * From this round on, after up to 20 s, a source or an address that does not answer no longer sets `mayOthersExist`.
 */
const SILENT_ROUNDS_MAX = 5
/** Minimum intervals between warnings about the same failure. It matters less once the member has found others. */
const ALONE_QUIET_MS = 600_000
const LINKED_QUIET_MS = 3_600_000
/** The addresses of one source are dialled in batches of this size. */
const DIALS_MAX = 32
/**
 * A member that is alone starts the next batch after this time at most, so that unresponsive addresses do not delay its
 * start.
 */
const NEXT_DIALS_MS = 500

export interface DiscoveryDeps extends Pick<Runtime, 'mesh' | 'clock' | 'random' | 'stats' | 'log' | 'throttledLog'> {
  readonly transport: Transport
  readonly sources: readonly DiscoverySource[]
  /** True if the address needs no dial: its member is already present, or is dialled without discovery. */
  readonly isKnown: (address: Address, peer: PeerId | undefined) => boolean
  /** The peer is another process of the mesh. */
  readonly isOther: (peer: PeerId) => boolean
  /** The number of members in other processes. */
  readonly others: () => number
  readonly onRoundCompleted: () => void
}

export class Discovery {
  readonly knownAddresses = new KnownAddresses()
  /** True if a source or an address gave no answer in the last round. Other members may be there. */
  mayOthersExist = true
  readonly #deps: DiscoveryDeps
  readonly #aloneWarning: AloneWarning
  readonly #refusalTracker = new RefusalTracker()
  readonly #stopped = new AbortController()
  #ownAddresses: readonly Address[] = []
  /**
   * The last successful answer of each source. Without it, a DNS failure would leave no refusals to count, and a
   * process that all others refuse would be admitted.
   */
  readonly #lastFound: (readonly Address[])[] = []
  /** Undefined while a round runs. */
  #cancelNextRound: Cancel | undefined
  #rounds = 0
  #lastEarlyRound = EARLY_ROUNDS
  /** The number of sources that are still announcing this member. Some cannot find others until that is done. */
  #pendingAnnouncements = 0
  readonly #failedToAnnounce: DiscoverySource[] = []
  #stopAnnouncing: (() => Promise<void>)[] = []

  constructor(deps: DiscoveryDeps) {
    this.#deps = deps
    this.#aloneWarning = new AloneWarning(deps)
  }

  /** See `RefusalTracker`. */
  get refusedBy(): number {
    return this.#refusalTracker.count
  }

  /** The latest answers of all sources. */
  get named(): readonly Address[] {
    return this.#lastFound.flat()
  }

  /** Announces this member, and begins the rounds. */
  async start(addresses: readonly Address[]): Promise<void> {
    const { clock, transport, sources } = this.#deps
    this.#ownAddresses = addresses
    for (const address of addresses) this.knownAddresses.answered(address, transport.self)
    await within(clock, FIND_MS_MAX, Promise.all(sources.map(source => this.#announce(source))))
    this.#discover()
  }

  /** Returns to the short interval of the first rounds. */
  hurry(): void {
    this.#lastEarlyRound = this.#rounds + EARLY_ROUNDS
    if (this.#cancelNextRound === undefined) return
    this.#cancelNextRound()
    this.#discoverLater()
  }

  async stop(): Promise<void> {
    this.#stopped.abort()
    this.#cancelNextRound?.()
    const stopping = this.#stopAnnouncing.splice(0).map(stop => this.#reportErrors('stop announcing', stop))
    await within(this.#deps.clock, FIND_MS_MAX, Promise.all(stopping))
  }

  async #announce(source: DiscoverySource): Promise<void> {
    const self = { mesh: this.#deps.mesh, id: this.#deps.transport.self, addresses: this.#ownAddresses }
    this.#pendingAnnouncements++
    const announced = await this.#reportErrors(source.name, async () => ({ stop: await source.announce?.(self) }))
    this.#pendingAnnouncements--
    if (announced === undefined) this.#failedToAnnounce.push(source)
    if (announced?.stop === undefined) return
    if (this.#stopped.signal.aborted) await this.#reportErrors('stop announcing', announced.stop)
    else this.#stopAnnouncing.push(announced.stop)
  }

  #discover(): void {
    this.#cancelNextRound = undefined
    void this.#round().finally(() => this.#discoverLater())
  }

  #discoverLater(): void {
    if (this.#stopped.signal.aborted) return
    const everyMs = this.#rounds < this.#lastEarlyRound ? EARLY_ROUND_EVERY_MS : LATE_ROUND_EVERY_MS
    const inMs = everyMs * (0.75 + this.#deps.random.float() / 2)
    this.#cancelNextRound = this.#deps.clock.after(inMs, () => this.#discover())
  }

  async #round(): Promise<void> {
    if (this.#stopped.signal.aborted) return
    const { clock, sources, others, onRoundCompleted } = this.#deps
    this.#rounds++
    const beganMs = clock.monotonic()
    const isAnnouncing = this.#pendingAnnouncements > 0
    // Retry failed announcements in the background. Otherwise a source that always fails would delay every start.
    for (const source of this.#failedToAnnounce.splice(0)) void this.#announce(source)
    const addresses = new Set<Address>()
    const failed = new Map<Address, unknown>()
    const found = await Promise.all(
      sources.map(async (source, i) => {
        const ofSource = await this.#addressesOf(source)
        this.#lastFound[i] = ofSource ?? this.#lastFound[i] ?? []
        await this.#dialNew(this.#lastFound[i], addresses, failed)
        return ofSource
      })
    )
    if (this.#stopped.signal.aborted) return
    const { named } = this
    const hasNoAnswer = [...failed.values()].some(error => error instanceof ConnectTimeout)
    const mayOthersExist = isAnnouncing || found.includes(undefined) || hasNoAnswer
    // Deferred, because a new link may be reported one turn after its dial has completed.
    clock.defer(() => {
      this.mayOthersExist = mayOthersExist && this.#rounds < SILENT_ROUNDS_MAX
      this.#refusalTracker.roundCompleted(
        refusalsIn(named, failed, this.#ownAddresses),
        others() + 1,
        this.#rounds >= EARLY_ROUNDS
      )
      onRoundCompleted()
    })
    this.#warnIfAlone(beganMs, [...addresses], failed)
  }

  #warnIfAlone(beganMs: number, addresses: readonly Address[], failed: ReadonlyMap<Address, unknown>): void {
    const { others, isOther } = this.#deps
    // A member that has answered may not be in the view yet.
    const hasAnswered = addresses.some(address => {
      const peer = failed.has(address) ? undefined : this.knownAddresses.peerAt(address)
      return peer !== undefined && isOther(peer)
    })
    if (others() > 0 || hasAnswered) this.#aloneWarning.reset()
    else this.#aloneWarning.roundCompleted(beganMs, failed)
  }

  /** Undefined if the source failed or timed out, which leaves open whether other members exist. */
  #addressesOf(source: DiscoverySource): Promise<readonly Address[] | undefined> {
    const { clock, log } = this.#deps
    const warn = (code: string, message: string): void => log.warn({ code }, message)
    return this.#reportErrors(source.name, () => findInTime(source, clock, { signal: this.#stopped.signal, warn }))
  }

  /** Dials the addresses of one source. `seen` and `failed` collect the addresses and the errors of the whole round. */
  async #dialNew(named: readonly Address[], seen: Set<Address>, failed: Map<Address, unknown>): Promise<void> {
    const { transport, isKnown, isOther, others } = this.#deps
    const isAlone = others() === 0
    const addresses: Address[] = []
    for (const address of expandEach(named, error => this.#failed('address', error))) {
      if (seen.has(address)) continue
      seen.add(address)
      const peer = this.knownAddresses.peerAt(address)
      if (!isKnown(address, peer)) addresses.push(address)
      // While this member is alone, a known address that leads to no other process is one of its own.
      else if (isAlone && (peer === undefined || !isOther(peer))) this.#aloneWarning.own.add(address)
    }
    await this.#dialAll(addresses, failed)
    // The resolver sorts the nearest address of a name first. If one name stands for all members, each would reach only
    // itself, so the individual addresses behind the name are dialled too.
    const behind = addresses.flatMap(address => transport.addressesBehind?.(address) ?? [])
    if (behind.length > 0) await this.#dialNew(behind, seen, failed)
  }

  async #dialAll(addresses: readonly Address[], failed: Map<Address, unknown>): Promise<void> {
    const { clock, others } = this.#deps
    const dials: Promise<void>[] = []
    for (let i = 0; i < addresses.length; i += DIALS_MAX) {
      if (i > 0) await within(clock, NEXT_DIALS_MS, Promise.all(dials))
      if (i > 0 && others() > 0) await Promise.all(dials)
      for (const address of addresses.slice(i, i + DIALS_MAX)) dials.push(this.#dial(address, failed))
    }
    await Promise.all(dials)
  }

  async #dial(address: Address, failed: Map<Address, unknown>): Promise<void> {
    try {
      this.knownAddresses.answered(address, await this.#deps.transport.connect(address))
    } catch (error) {
      // Nobody is listening, or authentication failed. The next round retries.
      failed.set(address, error)
      this.#deps.log.debug({ address, reason: errorText(error) }, 'a discovered address did not answer')
    }
  }

  /**
   * Runs code of a source, and logs its errors. The application may have supplied it, and it must not stop this member.
   */
  async #reportErrors<T>(what: string, work: () => Promise<T>): Promise<T | undefined> {
    try {
      return await work()
    } catch (error) {
      // The warning announces a retry, and there is none after a stop.
      if (this.#stopped.signal.aborted) this.#deps.log.debug({ err: error }, `'${what}' failed while leaving`)
      else this.#failed(what, error)
      return undefined
    }
  }

  #failed(what: string, error: unknown): void {
    const { stats, throttledLog } = this.#deps
    stats.discoveryFailuresTotal++
    const others = this.#deps.others()
    const effect =
      others === 0
        ? 'This member may be alone until then, with a cache of its own'
        : `This member is in touch with ${others} others, and only new ones may come late`
    throttledLog.warn(
      {
        err: error,
        code: 'CACHEMESH_DISCOVERY',
        type: `discovery ${what}, ${others === 0 ? 'alone' : 'linked'}`,
        quietMs: others === 0 ? ALONE_QUIET_MS : LINKED_QUIET_MS
      },
      `discovery '${what}' failed and will be asked again: ${errorText(error).replace(/\.$/, '')}. ${effect}. If it goes on, check that source, and how busy this machine is.`
    )
  }
}
