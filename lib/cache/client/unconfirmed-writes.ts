/**
 * Implements `waitForBackups`, which waits until the backups have the writes that this member has sent. It tracks the
 * primaries that have applied such writes, and requests a confirmation from each.
 *
 *   A applies a write ─▶ A is tracked ─▶ request ─▶ k backups have it           ─▶ confirmed for k; with all, untracked
 *                                                ├▶ fewer have it in time       ─▶ too few, and A stays tracked
 *                                                └▶ A has departed or restarted ─▶ unknown, and reported once
 *   A leaves, and has handed over all records ─▶ the remaining members are tracked instead
 *
 * Each primary waits for all the writes that it has applied so far, from any sender, because one position in its
 * replication order is simpler to wait for than individual writes. That includes writes to partitions that it has lost
 * since.
 *
 * Writes that got no reply or had an unknown outcome are not covered, and their callers have received an error. A lost
 * member may have replicated everything in time, but this member cannot verify that.
 */
import { BackupsError } from '../../base/errors.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { ACKS_ALL, MEMBERS_MAX } from '../../cluster/rpc/fields.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { isNoAnswer, listOf, type Names, unexpected } from './call-errors.ts'
import { type RequestDeps, requestWithRetry } from './request-with-retry.ts'

/** Maximum number of departed members that one error lists. */
const NAMED_MAX = 16
/** The primary's deadline is up to this much earlier than the caller's, so that its reply arrives in time. */
const RETURN_MS_MAX = 200

export type UnconfirmedWritesDeps = RequestDeps & Pick<Context, 'meshClock'>

export interface AckCount {
  readonly acked: number
  readonly wanted: number
}

type Cache = Pick<CacheDefinition, 'name' | 'namespace' | 'backups'>

/** A process that has applied writes for this member. */
interface PrimaryProcess {
  readonly id: PeerId
  /** Undefined if the member had departed already. */
  readonly instanceId: number | undefined
  /** A counter by which `waitForBackups` detects writes that were applied while it waited. */
  writes: number
  hasHandedOver: boolean
  /**
   * Its reply to a `waitForBackups` that covered all these writes. Later calls reuse it unless they require more
   * backups.
   */
  confirmed: { readonly requestedAcks: number; readonly answer: AckCount } | undefined
}

function confirmedAnswer({ confirmed }: PrimaryProcess, wanted: number): AckCount | undefined {
  return confirmed !== undefined && confirmed.requestedAcks >= wanted ? confirmed.answer : undefined
}

export class UnconfirmedWrites {
  readonly #deps: UnconfirmedWritesDeps
  /**
   * By namespace, and then by member id. If a member restarts, its earlier process moves to the key `id instanceId`.
   */
  readonly #primaries = new Map<string, Map<string, PrimaryProcess>>()

  constructor(deps: UnconfirmedWritesDeps) {
    this.#deps = deps
  }

  /** Records that the member `id` has applied a write for this member. */
  wrote(namespace: string, id: PeerId): void {
    let primaries = this.#primaries.get(namespace)
    if (primaries === undefined) {
      primaries = new Map()
      this.#primaries.set(namespace, primaries)
    }
    const instanceId = this.#deps.topology.instanceIdOf(id)
    const known = primaries.get(id)
    if (known !== undefined && known.instanceId === instanceId) {
      known.writes++
      known.confirmed = undefined
      return
    }
    if (known !== undefined) primaries.set(`${id} ${known.instanceId}`, known)
    primaries.set(id, { id, instanceId, writes: 1, hasHandedOver: false, confirmed: undefined })
    if (primaries.size > MEMBERS_MAX) this.#forgetDeparted(primaries)
  }

  /** Called when a process has left, and has handed over all its records (replication.md P6). */
  handedOver(peer: Pick<PrimaryProcess, 'id' | 'instanceId'>): void {
    for (const [namespace, primaries] of this.#primaries) {
      const primary = primaries.get(peer.id)
      if (primary === undefined || primary.instanceId !== peer.instanceId) continue
      primary.hasHandedOver = true
      primaries.delete(peer.id)
      for (const { id } of this.#deps.topology.dataMembers()) this.wrote(namespace, id)
    }
  }

  /**
   * Bounds the map by dropping departed members. The one with the fewest confirmed backups stays, which is enough to
   * make the next `waitForBackups` fail.
   */
  #forgetDeparted(primaries: Map<string, PrimaryProcess>): void {
    const departed = [...primaries].filter(([, primary]) => this.#hasDeparted(primary))
    departed.sort(([, a], [, b]) => (a.confirmed?.requestedAcks ?? 0) - (b.confirmed?.requestedAcks ?? 0))
    for (const [name] of departed.slice(1)) primaries.delete(name)
  }

  #hasDeparted({ id, instanceId }: PrimaryProcess): boolean {
    return instanceId === undefined || this.#deps.topology.instanceIdOf(id) !== instanceId
  }

  /** Returns how many backups have all of the writes. Rejects if they are fewer than wanted. */
  async waitForBackups(cache: Cache, backupAcks: number, timeoutMs: number): Promise<number> {
    const wanted = backupAcks === ACKS_ALL ? cache.backups : backupAcks
    const primaries = this.#primaries.get(cache.namespace)
    if (wanted === 0 || cache.backups === 0) return 0
    if (primaries === undefined) return this.#capToMembers(wanted)
    const { clock } = this.#deps
    const endMs = clock.monotonic() + timeoutMs
    const tracked = [...primaries].map(([name, primary]) => [name, primary, primary.writes] as const)
    const answerOf = async (primary: PrimaryProcess): Promise<AckCount | null> =>
      confirmedAnswer(primary, wanted) ?? this.#requestConfirmation(cache, primary, backupAcks, timeoutMs)
    const answers = await Promise.all(tracked.map(([, primary]) => answerOf(primary)))
    // A primary has handed over during the wait. Its successors are tracked now, and must confirm too.
    if (tracked.some(([, primary]) => primary.hasHandedOver))
      return this.waitForBackups(cache, backupAcks, endMs - clock.monotonic())
    const lacking: PeerId[] = []
    const departed: PeerId[] = []
    let acked = wanted
    for (const [i, [name, primary, writes]] of tracked.entries()) {
      // A concurrent `waitForBackups` may have confirmed and removed the primary. Its handover then goes unnoticed, so
      // use that confirmation.
      const answer = answers[i] ?? confirmedAnswer(primary, wanted) ?? null
      acked = Math.min(acked, answer?.acked ?? 0)
      if (answer === null) departed.push(primary.id)
      else if (answer.acked < answer.wanted) {
        lacking.push(primary.id)
        continue
      }
      if (primaries.get(name) !== primary || primary.writes !== writes) continue
      if (answer !== null && confirmedAnswer(primary, wanted) === undefined)
        primary.confirmed = { requestedAcks: wanted, answer }
      const hasAllBackups = wanted >= cache.backups || (answer !== null && answer.wanted < wanted)
      // A departed member is reported only once. The next `waitForBackups` ignores its writes.
      if (answer === null || hasAllBackups) primaries.delete(name)
    }
    if (departed.length > 0)
      throw membersDeparted(this.#deps.topology, cache, { acked, wanted, missing: departed.slice(0, NAMED_MAX) })
    if (lacking.length > 0) throw notAllCopied(this.#deps.topology, cache, { acked, wanted, missing: lacking })
    return this.#capToMembers(acked)
  }

  /**
   * Caps a count at the number of other data members. In a small mesh, an earlier `waitForBackups` may have confirmed
   * the writes with fewer backups than requested.
   */
  #capToMembers(backups: number): number {
    return Math.min(backups, Math.max(0, this.#deps.topology.dataMembers().length - 1))
  }

  /**
   * Requests a confirmation. If the link is lost, waits for it to return, because the process still has its writes.
   * Resolves with null if the process has departed.
   */
  async #requestConfirmation(
    cache: Cache,
    primary: PrimaryProcess,
    backupAcks: number,
    timeoutMs: number
  ): Promise<AckCount | null> {
    const answer = await requestWithRetry(this.#deps, {
      cache,
      timeoutMs,
      target: () => (this.#hasDeparted(primary) ? null : primary.id),
      requestTo: (_, leftMs) => {
        const untilMs = this.#deps.meshClock.now() + leftMs - Math.min(RETURN_MS_MAX, leftMs / 4)
        return { type: 'waitForBackups', backupAcks, untilMs }
      }
    }).catch((error: unknown) => {
      this.#deps.topology.checkOpen()
      if (isNoAnswer(error)) return 'late' as const
      throw error
    })
    if (answer === null) return null
    if (answer === 'late') return { acked: 0, wanted: backupAcks === ACKS_ALL ? cache.backups : backupAcks }
    if (answer.reply.type !== 'backupsConfirmed') throw unexpected(cache, answer.reply)
    return answer.reply
  }
}

type Shortfall = AckCount & { readonly missing: readonly PeerId[] }

function notAllCopied(names: Names, { name }: Cache, { acked, wanted, missing }: Shortfall): BackupsError {
  return new BackupsError(
    `Expected ${wanted} backups to have all writes of this member to '${name}', got ${acked}. These members have not copied all of them yet: ${listOf(names, missing)}. A backup may be slow, or out of memory. The writes stay and are copied as soon as possible. Call waitForBackups again, raise timeout, or ask for fewer backups with backupAcks.`,
    { written: true, acked, wanted, missing },
    { cache: name }
  )
}

function membersDeparted(names: Names, { name }: Cache, { acked, wanted, missing }: Shortfall): BackupsError {
  return new BackupsError(
    `Members that made writes for this member have departed since the last waitForBackups of '${name}': ${listOf(names, missing)}. It is unknown whether a backup has all of these writes. Read the important keys, or write them again. The next waitForBackups does not ask about these writes.`,
    { written: false, acked, wanted, missing },
    { cache: name, outcome: 'unknown', retryable: false }
  )
}
