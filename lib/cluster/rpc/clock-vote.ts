/**
 * Decides which clock counts if those of two members are more than a minute apart (clock.md C1).
 *
 * A mesh clock can jump forward, but it never goes back. So the member that is behind decides:
 *
 *   the two had the same clock while they were linked ─▶ this member was paused, and takes over the other clock,
 *                                                        because a clock can pause, but it does not jump
 *   more members have this clock ──────────────────────▶ the peer is refused until it is restarted
 *   as many or more have the other clock ──────────────▶ this member takes it over
 *
 * If only two members are left, nobody can tell which clock is right. So the later one counts, and they stay together.
 */

import type { PeerId } from '../../base/ports/transport.ts'
import { CLOCK_LEAD_MS_MAX } from '../../store/version.ts'
import type { Runtime } from './runtime.ts'

/** Members that refuse each other dial each other at least twice in this time. */
const MET_MS_MAX = 70_000

export interface ClockVoteDeps extends Pick<Runtime, 'clock' | 'meshClock' | 'log'> {
  /** The peers with a link. They agree with this member. */
  readonly linked: () => readonly PeerId[]
  /** The same, and those whose second hello is still missing. They would take a jump of this clock for their own pause. */
  readonly accepted: () => readonly PeerId[]
}

interface MetClock {
  /** The distance from the monotonic clock of this member. */
  readonly offsetMs: number
  readonly atMs: number
  /** The instance id of the peer, if it had a link until then, and so the same clock. */
  readonly linkedId: number | undefined
}

export class ClockVote {
  readonly #deps: ClockVoteDeps
  /** The latest clocks of peers without a link. */
  readonly #met = new Map<PeerId, MetClock>()
  #hasWarned = false

  constructor(deps: ClockVoteDeps) {
    this.#deps = deps
  }

  linkUp(peer: PeerId): void {
    this.#met.delete(peer)
  }

  linkDown(peer: PeerId, instanceId: number): void {
    this.#note(peer, this.#deps.meshClock.now(), instanceId)
  }

  /** A peer without a link has shown its clock. */
  met(peer: PeerId, clockMs: number): void {
    this.#note(peer, clockMs, undefined)
    const { refusal } = this
    if (refusal !== undefined && !this.#hasWarned) this.#deps.log.warn({ code: 'CACHEMESH_CLOCK' }, refusal)
    this.#hasWarned = refusal !== undefined
  }

  /** The clock of the peer is too far ahead. Returns true if this member has taken it over. */
  follow(peer: PeerId, clockMs: number, instanceId: number): boolean {
    const { meshClock, accepted } = this.#deps
    const wasPaused = this.#met.get(peer)?.linkedId === instanceId && clockMs - meshClock.now() > CLOCK_LEAD_MS_MAX
    this.met(peer, clockMs)
    const theirs = this.#distances(clockMs).filter(ms => Math.abs(ms) <= CLOCK_LEAD_MS_MAX).length
    const ours = 1 + accepted().filter(other => other !== peer).length
    return (wasPaused || theirs >= ours) && meshClock.takeOver(clockMs)
  }

  /** Why most others refuse this member, and what to do. Undefined if they do not. */
  get refusal(): string | undefined {
    const { clock, meshClock, linked } = this.#deps
    // A peer that refuses this member shows its clock again and again. One that has left does not.
    const isShown = (met: MetClock): boolean => met.linkedId === undefined && clock.monotonic() - met.atMs <= MET_MS_MAX
    const shown = [...this.#met.values()].filter(isShown)
    const behind = this.#distances(meshClock.now(), shown).filter(ms => ms < -CLOCK_LEAD_MS_MAX)
    if (behind.length <= 1 + linked().length) return undefined
    const minutes = Math.round(Math.min(...behind.map(Math.abs)) / 60_000)
    return `${behind.length} members refuse this one, because its clock is ${minutes} min ahead of theirs. Restart this process: it then takes over their clock.`
  }

  #note(peer: PeerId, clockMs: number, linkedId: number | undefined): void {
    const atMs = this.#deps.clock.monotonic()
    for (const [other, met] of this.#met) if (atMs - met.atMs > MET_MS_MAX) this.#met.delete(other)
    this.#met.set(peer, { offsetMs: clockMs - atMs, atMs, linkedId })
  }

  /** How far the clocks of peers without a link are ahead of this time. */
  #distances(meshMs: number, clocks = [...this.#met.values()]): number[] {
    const offsetMs = meshMs - this.#deps.clock.monotonic()
    return clocks.map(met => met.offsetMs - offsetMs)
  }
}
