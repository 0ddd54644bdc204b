/**
 * Decides which clock wins when the mesh clocks of two members are more than a minute apart (clock.md C1).
 *
 * A mesh clock can jump forward but never back, so the decision is made by the member that is behind:
 *
 *   the two had the same clock while they were linked ─▶ this member was paused, and adopts the other clock,
 *                                                        because a clock can pause, but it does not jump
 *   more members have this clock ──────────────────────▶ the peer is refused until it is restarted
 *   as many or more have the other clock ──────────────▶ this member adopts it
 *
 * With only two members, there is no way to determine which clock is right. The later one wins, so they stay together.
 */

import type { PeerId } from '../../base/ports/transport.ts'
import { CLOCK_LEAD_MS_MAX } from '../../store/version.ts'
import type { Runtime } from './runtime.ts'

/** How long an observed clock counts. Members that refuse each other redial at least twice in this time. */
const OBSERVED_MS_MAX = 70_000

export interface ClockVoteDeps extends Pick<Runtime, 'clock' | 'meshClock' | 'log'> {
  /** The linked peers, whose clocks agree with that of this member. */
  readonly linked: () => readonly PeerId[]
  /**
   * The linked peers, plus those that are accepted but have not sent their second hello. They count in the vote,
   * because if this clock jumped, they would conclude that they had been paused, and follow it.
   */
  readonly accepted: () => readonly PeerId[]
}

interface ObservedClock {
  /** The peer's mesh clock minus the monotonic clock of this member. */
  readonly offsetMs: number
  readonly atMs: number
  /** The peer's instance id, if this entry was made when its link closed, and the two had the same clock. */
  readonly linkedInstanceId: number | undefined
}

export class ClockVote {
  readonly #deps: ClockVoteDeps
  /** The last observed clock of each peer without a link. */
  readonly #observed = new Map<PeerId, ObservedClock>()
  #hasWarned = false

  constructor(deps: ClockVoteDeps) {
    this.#deps = deps
  }

  linkUp(peer: PeerId): void {
    this.#observed.delete(peer)
  }

  linkDown(peer: PeerId, instanceId: number): void {
    this.#record(peer, this.#deps.meshClock.now(), instanceId)
  }

  /** Records the clock of a peer without a link, and warns if most peers refuse this member. */
  observe(peer: PeerId, clockMs: number): void {
    this.#record(peer, clockMs, undefined)
    const { refusal } = this
    if (refusal !== undefined && !this.#hasWarned) this.#deps.log.warn({ code: 'CACHEMESH_CLOCK' }, refusal)
    this.#hasWarned = refusal !== undefined
  }

  /** Holds the vote on a peer whose clock is too far ahead. Returns true if this member has adopted that clock. */
  follow(peer: PeerId, clockMs: number, instanceId: number): boolean {
    const { meshClock, accepted } = this.#deps
    const wasPaused =
      this.#observed.get(peer)?.linkedInstanceId === instanceId && clockMs - meshClock.now() > CLOCK_LEAD_MS_MAX
    this.observe(peer, clockMs)
    const theirs = this.#distances(clockMs).filter(ms => Math.abs(ms) <= CLOCK_LEAD_MS_MAX).length
    const ours = 1 + accepted().filter(other => other !== peer).length
    return (wasPaused || theirs >= ours) && meshClock.takeOver(clockMs)
  }

  /** If most peers refuse this member because of its clock, a message for the operator. Otherwise undefined. */
  get refusal(): string | undefined {
    const { clock, meshClock, linked } = this.#deps
    // Only recent observations count: a peer that refuses this member keeps redialling, but one that has left does not.
    const isRecent = (seen: ObservedClock): boolean =>
      seen.linkedInstanceId === undefined && clock.monotonic() - seen.atMs <= OBSERVED_MS_MAX
    const recent = [...this.#observed.values()].filter(isRecent)
    const behind = this.#distances(meshClock.now(), recent).filter(ms => ms < -CLOCK_LEAD_MS_MAX)
    if (behind.length <= 1 + linked().length) return undefined
    const minutes = Math.round(Math.min(...behind.map(Math.abs)) / 60_000)
    return `${behind.length} members refuse this one, because its clock is ${minutes} min ahead of theirs. Restart this process: it then takes over their clock.`
  }

  #record(peer: PeerId, clockMs: number, linkedInstanceId: number | undefined): void {
    const atMs = this.#deps.clock.monotonic()
    for (const [other, seen] of this.#observed) if (atMs - seen.atMs > OBSERVED_MS_MAX) this.#observed.delete(other)
    this.#observed.set(peer, { offsetMs: clockMs - atMs, atMs, linkedInstanceId })
  }

  /** How far each observed clock is ahead of `meshMs`. */
  #distances(meshMs: number, clocks = [...this.#observed.values()]): number[] {
    const offsetMs = meshMs - this.#deps.clock.monotonic()
    return clocks.map(seen => seen.offsetMs - offsetMs)
  }
}
