/**
 * Performs the exchanges with a witness over one connection. The application supplies the witness, so each of its calls
 * has a deadline, and its results are checked. After any failure, the next exchange opens a new connection.
 */
import { within } from '../../base/async.ts'
import { got } from '../../base/errors.ts'
import type { Witness, WitnessConnection, WitnessRow } from '../../base/ports/witness.ts'
import { errorText } from '../../base/thrown.ts'
import type { Runtime } from '../rpc/runtime.ts'
import type { WitnessExchange } from './member-table.ts'

const CALL_MS_MAX = 5_000
const QUIET_MS = 600_000

/** A data thread has no connection of its own, and sends its exchanges to the application's thread. */
export interface WitnessChannel {
  /** Resolves with all rows, as they are after the writes and the removals. */
  exchange(exchange: WitnessExchange): Promise<readonly WitnessRow[]>
  close(): void
}

type WitnessClientDeps = Pick<Runtime, 'mesh' | 'region' | 'clock' | 'log' | 'throttledLog'>

export class WitnessClient implements WitnessChannel {
  readonly #witness: Witness
  readonly #deps: WitnessClientDeps
  #connection: WitnessConnection | undefined
  /** Settles when the last exchange has. Each member has one in flight, and a final one when it stops. */
  #queue: Promise<unknown> = Promise.resolve()
  #isFailing = false
  #isClosed = false

  constructor(witness: Witness, deps: WitnessClientDeps) {
    this.#witness = witness
    this.#deps = deps
  }

  exchange(exchange: WitnessExchange): Promise<readonly WitnessRow[]> {
    const rows = this.#queue.then(() => this.#attempt(exchange))
    this.#queue = Promise.allSettled([rows])
    return rows
  }

  /** A data thread may still remove its row afterwards. That exchange gets a connection of its own. */
  close(): void {
    this.#isClosed = true
    this.#disconnect()
  }

  async #attempt({ writes, removals }: WitnessExchange): Promise<readonly WitnessRow[]> {
    try {
      const connection = this.#connection ?? (await this.#connect())
      for (const row of writes) await this.#inTime(connection.write(row))
      for (const id of removals) await this.#inTime(connection.remove(id))
      const rows = checkRows(await this.#inTime(connection.read()))
      this.#answered()
      return rows
    } catch (error) {
      this.#disconnect()
      this.#failed(error)
      throw error
    } finally {
      if (this.#isClosed) this.#disconnect()
    }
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

  #answered(): void {
    if (this.#isFailing) this.#deps.log.info({}, 'the witness answers again')
    this.#isFailing = false
  }

  #failed(err: unknown): void {
    if (this.#isClosed) return this.#deps.log.debug({ err }, 'the witness failed while this member was leaving')
    this.#isFailing = true
    this.#deps.throttledLog.warn(
      { err, type: 'witness', code: 'CACHEMESH_WITNESS', quietMs: QUIET_MS },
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
