/**
 * Schedules the exchanges of this member with the witness, and keeps their results. An exchange writes some rows,
 * removes others, and then reads all of them. One is in flight at a time, and `witness-client.ts` performs it.
 */
import type { PeerId } from '../../base/ports/transport.ts'
import type { WitnessRow } from '../../base/ports/witness.ts'
import type { MemberFields } from '../rpc/messages.ts'
import { RowWatcher } from './row-watcher.ts'
import type { WitnessAnswer, WitnessExchange } from './witness-client.ts'
import { memberRow, type VoterList } from './witness-rows.ts'

const RENEW_EVERY_MS = 2_000
/** The interval while a voter is missing or the witness fails, so that changes are noticed in time. */
const URGENT_EVERY_MS = 500
/** A witness that takes longer for an exchange counts as slow. */
const SLOW_MS = 2_000
const REMOVALS_MAX = 4

export interface ExchangePlan {
  /** A list of voters to write. */
  readonly voters: VoterList | undefined
  readonly isUrgent: boolean
  readonly removesExpired: boolean
}

export interface WitnessPollerDeps {
  readonly self: () => Pick<MemberFields, 'id' | 'name' | 'addresses'>
  readonly machineId: string
  /** Only a member with keys has a row. The others just read. */
  readonly hasRow: boolean
  readonly isPresent: (id: PeerId) => boolean
}

export class WitnessPoller {
  readonly rows: RowWatcher
  /** The version of the list of voters at the last read. Undefined before the first one. */
  storedVersion: number | undefined
  /** The start of the first exchange that has failed since the last answer. */
  failingSinceMs: number | undefined
  readonly #deps: WitnessPollerDeps
  #rowVersion = 0
  #beganAtMs = Number.NEGATIVE_INFINITY
  #failedAtMs = Number.NEGATIVE_INFINITY
  #isInFlight = false
  #wasSlow = false
  #wroteVoters = false

  constructor(deps: WitnessPollerDeps) {
    this.#deps = deps
    this.rows = new RowWatcher(deps.isPresent)
  }

  /** True if the last exchange has succeeded. */
  get isCurrent(): boolean {
    return this.storedVersion !== undefined && this.failingSinceMs === undefined
  }

  /** True if the witness fails or is slow. */
  isUnavailable(nowMs: number): boolean {
    const isLate = this.#isInFlight && nowMs - this.#beganAtMs > SLOW_MS
    return this.failingSinceMs !== undefined || this.#wasSlow || isLate
  }

  /** Returns an exchange if one is due. A list of voters is written at once, unless that would be a loop of retries. */
  poll({ voters, isUrgent, removesExpired }: ExchangePlan, nowMs: number): WitnessExchange | undefined {
    const isFailing = this.failingSinceMs !== undefined
    const everyMs = isUrgent || isFailing || voters !== undefined ? URGENT_EVERY_MS : RENEW_EVERY_MS
    // A failure is followed by a pause. A call that hangs keeps the process alive, and a finished one must get to exit.
    const sinceMs = Math.max(this.#beganAtMs, this.#failedAtMs)
    const isDue = nowMs - sinceMs >= everyMs || (voters !== undefined && !isFailing && !this.#wroteVoters)
    if (this.#isInFlight || !isDue) return undefined
    this.#isInFlight = true
    this.#beganAtMs = nowMs
    this.#wroteVoters = voters !== undefined
    const renewal = this.#deps.hasRow ? this.#renewal() : undefined
    return { renewal, voters, removals: removesExpired ? this.rows.removableIds.slice(0, REMOVALS_MAX) : [] }
  }

  answered({ voters, rows }: WitnessAnswer, nowMs: number): void {
    this.#isInFlight = false
    this.#wasSlow = nowMs - this.#beganAtMs > SLOW_MS
    this.failingSinceMs = undefined
    this.storedVersion = voters.version
    this.rows.read(rows, nowMs)
  }

  failed(nowMs: number): void {
    this.#isInFlight = false
    this.#failedAtMs = nowMs
    this.failingSinceMs ??= this.#beganAtMs
    this.rows.failed()
  }

  #renewal(): WitnessRow {
    const { id, name, addresses } = this.#deps.self()
    this.#rowVersion = Math.max(this.#rowVersion, this.rows.versionOf(id)) + 1
    return memberRow(id, this.#rowVersion, { name, machine: this.#deps.machineId, addresses })
  }
}
