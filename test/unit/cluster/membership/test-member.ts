import { Stats } from '../../../../lib/base/observe/stats.ts'
import type { Effect } from '../../../../lib/cluster/membership/member-table.ts'
import { type MembershipEvent, MembershipProtocol } from '../../../../lib/cluster/membership/protocol.ts'
import type { MemberRecord } from '../../../../lib/cluster/membership/view.ts'
import type { MemberFields, MembershipMessage } from '../../../../lib/cluster/rpc/messages.ts'
import { seededRandom } from '../../../../lib/sim/world.ts'
import { record } from '../../../support/member-record.ts'

/**
 * A protocol instance under test, with the id `m`. The test moves its time and plays its peers. The ids `a` and `z` are
 * below and above its own.
 */
export class TestMember {
  nowMs = 1_000
  awaited = false
  graceMs = 0
  readonly stats = new Stats()
  readonly protocol: MembershipProtocol
  /** Peers that answer at once and always have the same view. */
  readonly #answering = new Set<string>()

  constructor(over: Partial<MemberRecord> = {}, minMembers = 1) {
    const { firstHand: _, ...self } = record('m', over)
    this.protocol = new MembershipProtocol({
      self,
      random: seededRandom(1),
      stats: this.stats,
      nowMs: this.nowMs,
      quorum: minMembers,
      machineId: 'm',
      hasRecords: () => false
    })
  }

  /** A member with links to peers that have the same view and then send nothing. */
  static linkedTo(...peers: string[]): TestMember {
    const t = new TestMember()
    for (const peer of peers) t.up(peer)
    return t
  }

  /** A member with links to peers that answer everything until `silence`. */
  static meeting(...peers: string[]): TestMember {
    const t = new TestMember()
    t.meet(...peers)
    return t
  }

  step(event: MembershipEvent): Effect[] {
    const effects = this.protocol.step(event, this.nowMs)
    for (const { peer, message } of only(effects, 'send'))
      if (this.#answering.has(peer)) effects.push(...this.#answer(peer, message))
    // A link that this member closes is down.
    for (const { peer } of only(effects, 'close'))
      effects.push(...this.protocol.step({ type: 'linkDown', peer }, this.nowMs))
    return effects
  }

  #answer(peer: string, message: MembershipMessage): Effect[] {
    const { hash, stateHash } = this.protocol.view
    if (message.type === 'ping')
      return [...this.heard(peer, hash), ...this.message(peer, { type: 'pong', stateHash, updates: [] })]
    if (message.type === 'view')
      return this.message(peer, { type: 'digest', round: message.round, same: true, certain: true, digests: [] })
    return []
  }

  /** Brings up a link. The view sync that begins with it stays open. */
  linkUp(peer: string, over: Partial<MemberFields> = {}): Effect[] {
    return this.step({ type: 'linkUp', peer, record: record(peer, over) })
  }

  /** Brings up a link to a peer that has the same view and then sends nothing. Returns all effects. */
  up(peer: string, over: Partial<MemberFields> = {}): Effect[] {
    const effects = this.linkUp(peer, over)
    this.agrees(peer, effects)
    return effects
  }

  /** Links peers that answer everything until `silence`. */
  meet(...peers: string[]): void {
    for (const peer of peers) {
      this.#answering.add(peer)
      this.linkUp(peer)
    }
  }

  silence(...peers: string[]): void {
    for (const peer of peers) this.#answering.delete(peer)
  }

  /** The peer answers the view sync that these effects have begun: both views are equal. */
  agrees(peer: string, effects: readonly Effect[], certain = true): Effect[] {
    return sent(effects, 'view', peer).flatMap(({ round }) =>
      this.message(peer, { type: 'digest', round, same: true, certain, digests: [] })
    )
  }

  heard(peer: string, viewHash = this.protocol.view.hash): Effect[] {
    return [...this.step({ type: 'heard', peer, atMs: this.nowMs }), ...this.step({ type: 'viewHash', peer, viewHash })]
  }

  message(peer: string, message: MembershipMessage): Effect[] {
    return this.step({ type: 'message', peer, message })
  }

  gossip(teller: string, ...records: MemberFields[]): Effect[] {
    return this.step({ type: 'gossip', teller, records })
  }

  linkDown(peer: string): Effect[] {
    return this.step({ type: 'linkDown', peer })
  }

  /** `isRefused`: the host of the peer has refused the connection. */
  dialFailed(peer: string, { foundOther = false, isRefused = false } = {}): Effect[] {
    return this.step({ type: 'dialFailed', peer, foundOther, isRefused })
  }

  tick(): Effect[] {
    return this.step({ type: 'tick', awaited: this.awaited, graceMs: this.graceMs })
  }

  /** Passes time in ticks of 200 ms, like the driver. Returns all effects. */
  pass(ms: number, also: () => Effect[] = () => []): Effect[] {
    const effects: Effect[] = []
    for (const untilMs = this.nowMs + ms; this.nowMs < untilMs;) {
      this.nowMs += 200
      effects.push(...also(), ...this.tick())
    }
    return effects
  }

  /** Passes time until the condition holds. Returns the time that this took. */
  until(holds: (effects: readonly Effect[]) => boolean, atMostMs = 60_000): number {
    const sinceMs = this.nowMs
    while (!holds(this.pass(200))) if (this.nowMs - sinceMs >= atMostMs) throw new Error(`not within ${atMostMs} ms`)
    return this.nowMs - sinceMs
  }

  status(id: string): string | undefined {
    return this.protocol.view.get(id)?.status
  }

  get isCertain(): boolean {
    return this.nowMs < this.protocol.certainUntilMs
  }
}

export function only<T extends Effect['type']>(effects: readonly Effect[], type: T): Extract<Effect, { type: T }>[] {
  return effects.filter((effect): effect is Extract<Effect, { type: T }> => effect.type === type)
}

/** The messages of one type among the effects, to one peer or to all. */
export function sent<T extends MembershipMessage['type']>(
  effects: readonly Effect[],
  type: T,
  to?: string
): Extract<MembershipMessage, { type: T }>[] {
  return only(effects, 'send')
    .filter(({ peer }) => to === undefined || peer === to)
    .map(({ message }) => message)
    .filter((message): message is Extract<MembershipMessage, { type: T }> => message.type === type)
}

/** The peers that a message of this type was sent to, in order. */
export function receivers(effects: readonly Effect[], type: MembershipMessage['type']): string[] {
  return only(effects, 'send')
    .filter(({ message }) => message.type === type)
    .map(({ peer }) => peer)
}
