/**
 * The modes that were set at run time, by the name of the cache. Every member holds the whole table, and sends it on
 * each new link and after each change. The later entry wins, so the sides of a split agree again when it heals, and a
 * mode lasts as long as any member runs. It needs no quorum and no primary, because it is meant for incidents.
 *
 * The table is not saved to disk, and not sent to other regions.
 */
import { MeshError } from '../../base/errors.ts'
import type { CacheMode } from '../../base/observe/cache-counters.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { DECLARED_MAX, type MessageOf } from '../../cluster/rpc/messages.ts'
import type { Modules } from '../../member/build-member.ts'

const RESEND_AFTER_MS = 1_000
const FETCH_MS_MAX = 1_000

type ModeEntry = MessageOf<'modes'>['modes'][number]
type ModeTableDeps = Pick<
  Modules,
  'clock' | 'meshClock' | 'links' | 'client' | 'server' | 'topology' | 'caches' | 'log' | 'timeoutMs'
>

export class ModeTable {
  readonly #deps: ModeTableDeps
  /** An entry without a mode stays, so that it wins over the older entries of other members. */
  readonly #entries = new Map<string, ModeEntry>()
  /** The peers for which a resend is scheduled. */
  readonly #unconfirmed = new Set<PeerId>()

  constructor(deps: ModeTableDeps) {
    this.#deps = deps
    deps.links.up.on(({ peer }) => {
      if (this.#entries.size > 0) void this.#send(peer, deps.timeoutMs)
    })
    deps.server.answer('modes', (sender, { modes }) => {
      this.#merge(sender, modes)
      return { type: 'modesMerged', modes: [...this.#entries.values()] }
    })
  }

  /**
   * Waits for the table of one data member, which has fetched it in turn before it took its keys. The tables that peers
   * send on a new link can arrive after a newcomer has served its first reads.
   */
  async fetch(): Promise<void> {
    const { links, topology } = this.#deps
    const peers = topology.dataMembers().filter(({ id }) => links.has(id))
    if (peers.length > 0) await Promise.race(peers.map(({ id }) => this.#exchange(id, FETCH_MS_MAX)))
  }

  /** Undefined if the declared mode applies. */
  modeOf(cache: string): CacheMode | undefined {
    return this.#entries.get(cache)?.mode
  }

  async set(cache: string, mode: CacheMode | undefined, timeoutMs: number): Promise<void> {
    const { meshClock, links, topology } = this.#deps
    const stamp = Math.max(meshClock.stamp(), (this.#entries.get(cache)?.stamp ?? 0) + 1)
    if (!this.#adopt({ cache, mode, stamp })) {
      const message = `A mesh keeps the modes of ${DECLARED_MAX} caches, and '${cache}' is one more. Declare it with the option mode instead.`
      throw new MeshError('ERR_MESH_OVERLOADED', message, { cache })
    }
    // A data member that has lost its link must be named in the error too.
    const peers = new Set([...links.peers(), ...topology.dataMembers().map(({ id }) => id)])
    peers.delete(topology.self)
    const late = await this.#sendToAll([...peers], timeoutMs)
    if (late.length === 0) return
    const names = late.map(peer => topology.nameOf(peer)).join(', ')
    const message = `The mode of cache '${cache}' is set, but these members have not confirmed it: ${names}. They get it as soon as they respond again.`
    throw new MeshError('ERR_MESH_TIMEOUT', message, { cache })
  }

  /** A change is passed on, because two members that do not listen have no link to each other. */
  #merge(sender: PeerId, entries: readonly ModeEntry[]): void {
    const { links, timeoutMs } = this.#deps
    if (entries.filter(entry => this.#adopt(entry)).length === 0) return
    const others = links.peers().filter(peer => peer !== sender)
    void this.#sendToAll(others, timeoutMs)
  }

  /** False if the entry is known or outdated, or if the table is full. */
  #adopt(entry: ModeEntry): boolean {
    const { cache, mode } = entry
    const known = this.#entries.get(cache)
    if (known === undefined ? this.#entries.size === DECLARED_MAX : !isLater(entry, known)) return false
    this.#entries.set(cache, entry)
    this.#deps.caches.modeChanged(cache)
    const now = mode === undefined ? 'has its declared mode again' : `is switched to the mode '${mode}'`
    if (mode !== known?.mode) this.#deps.log.info({ cache, mode }, `the cache '${cache}' ${now}`)
    return true
  }

  /** Resolves with the peers that have not confirmed. */
  async #sendToAll(peers: readonly PeerId[], timeoutMs: number): Promise<PeerId[]> {
    const confirmed = await Promise.all(peers.map(peer => this.#send(peer, timeoutMs)))
    return peers.filter((_, index) => !confirmed[index])
  }

  async #send(peer: PeerId, timeoutMs: number): Promise<boolean> {
    const isConfirmed = await this.#exchange(peer, timeoutMs)
    if (!isConfirmed) this.#resendLater(peer)
    return isConfirmed
  }

  /** False if the peer has not replied. */
  async #exchange(peer: PeerId, timeoutMs: number): Promise<boolean> {
    const request = { type: 'modes', modes: [...this.#entries.values()] } as const
    const reply = await this.#deps.client.request(peer, request, { timeoutMs })
    if (reply.type === 'modesMerged') this.#merge(peer, reply.modes)
    return reply.type === 'modesMerged'
  }

  /** A peer that has stalled may keep its link, and drop the request that has timed out. */
  #resendLater(peer: PeerId): void {
    const { clock, links, timeoutMs } = this.#deps
    if (this.#unconfirmed.has(peer)) return
    this.#unconfirmed.add(peer)
    clock.after(RESEND_AFTER_MS, () => {
      this.#unconfirmed.delete(peer)
      if (links.has(peer)) void this.#send(peer, timeoutMs)
    })
  }
}

/** Two members can choose the same stamp, and all must then keep the same entry. */
function isLater(entry: ModeEntry, known: ModeEntry): boolean {
  return entry.stamp === known.stamp ? (entry.mode ?? '') > (known.mode ?? '') : entry.stamp > known.stamp
}
