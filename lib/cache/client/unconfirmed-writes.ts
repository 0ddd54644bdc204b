/**
 * `waitForBackups`: waits until backups have the writes that this member has sent. It asks each primary that has made such
 * writes since it last confirmed them.
 *
 *   A makes a write ─▶ A is noted ─▶ ask A ─▶ A: k backups have it        ─▶ A is confirmed for k; with all, it is removed
 *                                          ├▶ A: fewer have it in time    ─▶ too few, and A stays noted
 *                                          └▶ A has departed or restarted ─▶ unknown, and reported once
 *   A leaves, and has handed all records over ─▶ the remaining members are noted instead
 *
 * Each member waits for all its writes up to now, from all senders. One position in its order of copying is simpler to
 * wait for than single writes. A member that has lost a partition since still answers for its writes there.
 *
 * Not promised: anything about writes without a reply, or with an unknown outcome. Their callers were told so. A
 * lost member may have copied everything in time, but nobody here knows.
 */
import { BackupsError } from '../../base/errors.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { ACKS_ALL, MEMBERS_MAX } from '../../cluster/rpc/fields.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { type AskDeps, askMember } from './ask-member.ts'
import { isNoAnswer, listOf, type Names, unexpected } from './call-errors.ts'

/** Departed members that one error names. */
const NAMED_MAX = 16
/** The time that the reply has to travel back, before this member stops waiting. */
const RETURN_MS_MAX = 200

export type UnconfirmedWritesDeps = AskDeps & Pick<Context, 'meshClock'>

export interface AckCount {
  readonly acked: number
  readonly wanted: number
}

type Cache = Pick<CacheDefinition, 'name' | 'namespace' | 'backups'>

/** A process that has made writes for this member. */
interface PrimaryProcess {
  readonly id: PeerId
  /** Undefined if the member had departed already. */
  readonly instanceId: number | undefined
  /** Tells a `waitForBackups` that more writes came while it waited. */
  writes: number
  hasHandedOver: boolean
  /** Its answer to a `waitForBackups` that covered all these writes. It serves each call that asks for no more backups. */
  confirmed: { readonly askedFor: number; readonly answer: AckCount } | undefined
}

function confirmedAnswer({ confirmed }: PrimaryProcess, wanted: number): AckCount | undefined {
  return confirmed !== undefined && confirmed.askedFor >= wanted ? confirmed.answer : undefined
}

export class UnconfirmedWrites {
  readonly #deps: UnconfirmedWritesDeps
  /** By cache, and then by member. A process that was restarted since has a name of its own. */
  readonly #primaries = new Map<string, Map<string, PrimaryProcess>>()

  constructor(deps: UnconfirmedWritesDeps) {
    this.#deps = deps
  }

  /** The member with this id has made a write for this member. */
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

  /** The process has left, and the other members have all its records (replication.md P6). */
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
   * The departed member with the fewest confirmed backups stays, which is enough to make the next `waitForBackups`
   * fail.
   */
  #forgetDeparted(primaries: Map<string, PrimaryProcess>): void {
    const departed = [...primaries].filter(([, primary]) => this.#hasDeparted(primary))
    departed.sort(([, a], [, b]) => (a.confirmed?.askedFor ?? 0) - (b.confirmed?.askedFor ?? 0))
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
    if (primaries === undefined) return this.#possible(wanted)
    const { clock } = this.#deps
    const endMs = clock.monotonic() + timeoutMs
    const asked = [...primaries].map(([name, primary]) => [name, primary, primary.writes] as const)
    const answerOf = async (primary: PrimaryProcess): Promise<AckCount | null> =>
      confirmedAnswer(primary, wanted) ?? this.#ask(cache, primary, backupAcks, timeoutMs)
    const answers = await Promise.all(asked.map(([, primary]) => answerOf(primary)))
    // The members that have its records now were noted meanwhile, and nobody has asked them yet.
    if (asked.some(([, primary]) => primary.hasHandedOver))
      return this.waitForBackups(cache, backupAcks, endMs - clock.monotonic())
    const [lacking, departed]: [PeerId[], PeerId[]] = [[], []]
    let acked = wanted
    for (const [i, [name, primary, writes]] of asked.entries()) {
      // Another `waitForBackups` may have confirmed and removed the primary meanwhile. Then its hand-over goes unnoticed.
      const answer = answers[i] ?? confirmedAnswer(primary, wanted) ?? null
      acked = Math.min(acked, answer?.acked ?? 0)
      if (answer === null) departed.push(primary.id)
      else if (answer.acked < answer.wanted) {
        lacking.push(primary.id)
        continue
      }
      if (primaries.get(name) !== primary || primary.writes !== writes) continue
      if (answer !== null && confirmedAnswer(primary, wanted) === undefined)
        primary.confirmed = { askedFor: wanted, answer }
      const hasAllBackups = wanted >= cache.backups || (answer !== null && answer.wanted < wanted)
      // A departed member is reported once. The next `waitForBackups` does not ask about its writes.
      if (answer === null || hasAllBackups) primaries.delete(name)
    }
    if (departed.length > 0)
      throw membersDeparted(this.#deps.topology, cache, { acked, wanted, missing: departed.slice(0, NAMED_MAX) })
    if (lacking.length > 0) throw notAllCopied(this.#deps.topology, cache, { acked, wanted, missing: lacking })
    return this.#possible(acked)
  }

  /** An earlier `waitForBackups` may have confirmed the writes with fewer backups, because there are no more members. */
  #possible(backups: number): number {
    return Math.min(backups, Math.max(0, this.#deps.topology.dataMembers().length - 1))
  }

  /** Waits for a lost link to come back, because the process still has its writes. Null: it has departed. */
  async #ask(cache: Cache, primary: PrimaryProcess, backupAcks: number, timeoutMs: number): Promise<AckCount | null> {
    const answer = await askMember(this.#deps, {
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
