/**
 * Looks for other members, for as long as this one lives. So two meshes that were started apart find each other.
 *
 *   announce this member ─▶ round: ask each source, and dial its new addresses ─▶ pause ─▶ next round
 *
 * A source only names addresses. The handshake proves who answers there. Each step has a deadline, and no source can block
 * another one.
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
/** After this many rounds, up to 20 s, nobody is expected any more at a source or an address without an answer. */
const SILENT_ROUNDS_MAX = 5
/** A failure is logged again after this time. It matters less to a member that has found others. */
const ALONE_QUIET_MS = 600_000
const LINKED_QUIET_MS = 3_600_000
/** The number of addresses of one source that a round dials at once. */
const DIALS_MAX = 32
/** A member that is alone dials the next ones after this time. Silent addresses must not use up the time of a start. */
const NEXT_DIALS_MS = 500

export interface DiscoveryDeps extends Pick<Runtime, 'mesh' | 'clock' | 'random' | 'stats' | 'log' | 'throttledLog'> {
  readonly transport: Transport
  readonly sources: readonly DiscoverySource[]
  /** The member is here already, or is dialled without discovery. */
  readonly isKnown: (address: Address, peer: PeerId | undefined) => boolean
  /** The peer is another process of the mesh. */
  readonly isOther: (peer: PeerId) => boolean
  /** The number of members in other processes. */
  readonly others: () => number
  readonly onRoundOver: () => void
}

export class Discovery {
  readonly knownAddresses = new KnownAddresses()
  /** True if a source or an address gave no answer in the last round. Other members may be there. */
  mayOthersExist = true
  readonly #deps: DiscoveryDeps
  readonly #aloneWarning: AloneWarning
  readonly #refusalTracker = new RefusalTracker()
  readonly #stopped = new AbortController()
  #own: readonly Address[] = []
  /** The last answer of each source. Without it, a failure of DNS would admit a process that all others refuse. */
  readonly #lastFound: (readonly Address[])[] = []
  /** Undefined while a round runs. */
  #disarmRound: Cancel | undefined
  #rounds = 0
  #lastEarlyRound = EARLY_ROUNDS
  /** Sources that are still announcing this member. Some can find others only after that. */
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
    this.#own = addresses
    for (const address of addresses) this.knownAddresses.answered(address, transport.self)
    await within(clock, FIND_MS_MAX, Promise.all(sources.map(source => this.#announce(source))))
    this.#discover()
  }

  /** The next rounds are as frequent as the first ones. */
  hurry(): void {
    this.#lastEarlyRound = this.#rounds + EARLY_ROUNDS
    if (this.#disarmRound === undefined) return
    this.#disarmRound()
    this.#discoverLater()
  }

  async stop(): Promise<void> {
    this.#stopped.abort()
    this.#disarmRound?.()
    const stopping = this.#stopAnnouncing.splice(0).map(stop => this.#reportErrors('stop announcing', stop))
    await within(this.#deps.clock, FIND_MS_MAX, Promise.all(stopping))
  }

  async #announce(source: DiscoverySource): Promise<void> {
    const self = { mesh: this.#deps.mesh, id: this.#deps.transport.self, addresses: this.#own }
    this.#pendingAnnouncements++
    const announced = await this.#reportErrors(source.name, async () => ({ stop: await source.announce?.(self) }))
    this.#pendingAnnouncements--
    if (announced === undefined) this.#failedToAnnounce.push(source)
    if (announced?.stop === undefined) return
    if (this.#stopped.signal.aborted) await this.#reportErrors('stop announcing', announced.stop)
    else this.#stopAnnouncing.push(announced.stop)
  }

  #discover(): void {
    this.#disarmRound = undefined
    void this.#round().finally(() => this.#discoverLater())
  }

  #discoverLater(): void {
    if (this.#stopped.signal.aborted) return
    const everyMs = this.#rounds < this.#lastEarlyRound ? EARLY_ROUND_EVERY_MS : LATE_ROUND_EVERY_MS
    const inMs = everyMs * (0.75 + this.#deps.random.float() / 2)
    this.#disarmRound = this.#deps.clock.after(inMs, () => this.#discover())
  }

  async #round(): Promise<void> {
    if (this.#stopped.signal.aborted) return
    const { clock, sources, others, onRoundOver } = this.#deps
    this.#rounds++
    const beganMs = clock.monotonic()
    const isAnnouncing = this.#pendingAnnouncements > 0
    // This round does not wait for them. Otherwise a source that fails for good would delay each start.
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
    // A new link may be reported one turn after its dial has completed.
    clock.defer(() => {
      this.mayOthersExist = mayOthersExist && this.#rounds < SILENT_ROUNDS_MAX
      this.#refusalTracker.roundOver(refusalsIn(named, failed, this.#own), others() + 1, this.#rounds >= EARLY_ROUNDS)
      onRoundOver()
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
    else this.#aloneWarning.roundOver(beganMs, failed)
  }

  /** Undefined if the source has failed or has not answered in time. Then other members may be there. */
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
      // The member there is in the view, and no other process is.
      else if (isAlone && (peer === undefined || !isOther(peer))) this.#aloneWarning.own.add(address)
    }
    await this.#dialAll(addresses, failed)
    // The system puts the nearest address of a name first. So with a name for all members, each would reach only itself.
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
      // Nobody is there, or authentication failed. The next round tries again.
      failed.set(address, error)
      this.#deps.log.debug({ address, reason: errorText(error) }, 'a discovered address did not answer')
    }
  }

  /** Logs an error of a source that the application has provided. Such an error must not stop this member. */
  async #reportErrors<T>(what: string, work: () => Promise<T>): Promise<T | undefined> {
    try {
      return await work()
    } catch (error) {
      // A member that has left does not ask again.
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
