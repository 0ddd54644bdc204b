/**
 * Performs the exchanges with a witness over one connection. The application supplies the witness, so each of its calls
 * has a deadline, and its results are checked. After any failure, the next exchange opens a new connection.
 *
 * The list of voters is stored under an id that is derived from the secret. So a process with another secret, such as a
 * laptop that uses the database of production, has a quorum of its own, and cannot take that of this mesh.
 */
import { within } from '../../base/async.ts'
import { got } from '../../base/errors.ts'
import { QUIET_MS } from '../../base/observe/log.ts'
import type { Witness, WitnessConnection, WitnessRow } from '../../base/ports/witness.ts'
import { errorText } from '../../base/thrown.ts'
import type { Runtime } from '../rpc/runtime.ts'
import { listIdsOf, listRow, type VoterList, votersIn } from './witness-rows.ts'

const CALL_MS_MAX = 5_000
/** An outage is reported again after this time. */
const REPEAT_MS = 600_000

/** What a member changes at its witness, before it reads all rows. */
export interface WitnessExchange {
  /** The next version of this member's own row. */
  readonly renewal?: WitnessRow | undefined
  readonly voters?: VoterList | undefined
  readonly removals: readonly string[]
}

/** The content of the witness after an exchange. */
export interface WitnessAnswer {
  /** The stored list of this mesh. */
  readonly voters: VoterList
  /** All other rows. */
  readonly rows: readonly WitnessRow[]
}

/** A data thread has no connection of its own, and sends its exchanges to the application's thread. */
export interface WitnessChannel {
  exchange(exchange: WitnessExchange): Promise<WitnessAnswer>
  close(): void
}

interface WitnessClientDeps extends Pick<Runtime, 'mesh' | 'region' | 'clock' | 'log'> {
  /** One string for each secret of this process. An open mesh has none. */
  readonly deriveSecrets: () => Promise<readonly string[]>
}

export class WitnessClient implements WitnessChannel {
  readonly #witness: Witness
  readonly #deps: WitnessClientDeps
  #connection: WitnessConnection | undefined
  /** Settles when the last exchange has. Each member has one in flight, and a final one when it stops. */
  #queue: Promise<unknown> = Promise.resolve()
  #listIds: readonly string[] | undefined
  /** True from the warning of an outage until its end has been logged. */
  #hasWarned = false
  #warnedAtMs = Number.NEGATIVE_INFINITY
  #isClosed = false

  constructor(witness: Witness, deps: WitnessClientDeps) {
    this.#witness = witness
    this.#deps = deps
  }

  exchange(exchange: WitnessExchange): Promise<WitnessAnswer> {
    const answer = this.#queue.then(() => this.#attempt(exchange))
    this.#queue = Promise.allSettled([answer])
    return answer
  }

  /** A data thread may still remove its row afterwards. That exchange gets a connection of its own. */
  close(): void {
    this.#isClosed = true
    this.#disconnect()
  }

  async #attempt({ renewal, voters, removals }: WitnessExchange): Promise<WitnessAnswer> {
    try {
      this.#listIds ??= listIdsOf(await this.#deps.deriveSecrets())
      const connection = this.#connection ?? (await this.#connect())
      // The own row comes first, because a voter without a row counts as one that has left.
      if (renewal !== undefined) await this.#inTime(connection.write(renewal))
      if (voters !== undefined) await this.#inTime(connection.write(listRow(this.#listIds[0] as string, voters)))
      for (const id of removals) await this.#inTime(connection.remove(id))
      const answer = await this.#read(connection, this.#listIds)
      this.#answered()
      return answer
    } catch (error) {
      this.#disconnect()
      this.#failed(error)
      throw error
    } finally {
      if (this.#isClosed) this.#disconnect()
    }
  }

  /**
   * While the secret is rotated, a process has two lists, and shares either of them with the processes that have only
   * one secret. A proposal must therefore win in both rows. It is written to the first, whoever reads it there copies
   * it to the next, and only the last row counts. Writing both at once would let each half of a split win one of them.
   */
  async #read(connection: WitnessConnection, listIds: readonly string[]): Promise<WitnessAnswer> {
    let rows = checkRows(await this.#inTime(connection.read()))
    const listAt = (listId: string): VoterList => votersIn(rows.find(({ id }) => id === listId))
    let voters = listAt(listIds[0] as string)
    for (const listId of listIds.slice(1)) {
      if (voters.version > listAt(listId).version) {
        await this.#inTime(connection.write(listRow(listId, voters)))
        rows = checkRows(await this.#inTime(connection.read()))
      }
      voters = listAt(listId)
    }
    return { voters, rows: rows.filter(({ id }) => !listIds.includes(id)) }
  }

  async #connect(): Promise<WitnessConnection> {
    const { mesh, region } = this.#deps
    const connecting = Promise.resolve(this.#witness.connect({ mesh, region }))
    try {
      this.#connection = await this.#inTime(connecting)
      return this.#connection
    } catch (error) {
      // A connection that opens after its deadline would stay open for ever.
      this.#inBackground(async () => (await connecting).close())
      throw error
    }
  }

  #disconnect(): void {
    const connection = this.#connection
    this.#connection = undefined
    if (connection !== undefined) this.#inBackground(async () => connection.close())
  }

  /** Nothing waits for a close, because a lost connection may not answer. */
  #inBackground(close: () => Promise<void>): void {
    close().catch((err: unknown) => this.#deps.log.debug({ err }, 'a connection to the witness did not close cleanly'))
  }

  async #inTime<T>(call: Promise<T>): Promise<T> {
    const settled = await within(this.#deps.clock, CALL_MS_MAX, Promise.all([call]))
    if (settled === undefined) throw new Error(`it gave no answer within ${CALL_MS_MAX / 1_000} s`)
    return settled[0]
  }

  /** The end of an outage is logged at the level of its warning, which would otherwise remain the last line. */
  #answered(): void {
    if (this.#hasWarned) this.#deps.log.warn({ code: 'CACHEMESH_WITNESS_BACK' }, 'the witness answers again.')
    this.#hasWarned = false
  }

  #failed(err: unknown): void {
    const { clock, log } = this.#deps
    if (this.#isClosed) return log.debug({ err }, 'the witness failed while this member was leaving')
    if (clock.monotonic() - this.#warnedAtMs < (this.#hasWarned ? REPEAT_MS : QUIET_MS)) return
    this.#hasWarned = true
    this.#warnedAtMs = clock.monotonic()
    log.warn(
      { err, code: 'CACHEMESH_WITNESS' },
      `the witness is unreachable, and will be retried: ${errorText(err).replace(/\.$/, '')}. A mesh that is serving continues. Until the witness is back, it cannot break a tie, and new processes find it only through discovery.`
    )
  }
}

function checkRows(rows: readonly WitnessRow[]): readonly WitnessRow[] {
  const wrong = Array.isArray(rows) ? rows.find(row => !isRow(row)) : rows
  if (Array.isArray(rows) && rows.every(isRow)) return rows
  throw new TypeError(
    `Expected read of the witness to return rows with the strings id and data and the whole number version, got ${got(wrong)}. Convert a version that the driver returns as a string`
  )
}

function isRow(row: WitnessRow | undefined): boolean {
  return typeof row?.id === 'string' && typeof row.data === 'string' && Number.isSafeInteger(row.version)
}
