/**
 * Connects the membership protocol to the witness. It performs the exchanges that the protocol requests, offers the
 * addresses in the rows to discovery, and removes the row of this member when that stops.
 */
import { within } from '../../base/async.ts'
import { isMeshError, type MeshError } from '../../base/errors.ts'
import type { DiscoverySource } from '../../base/ports/discovery.ts'
import type { Clock } from '../../base/ports/runtime.ts'
import type { Address, PeerId } from '../../base/ports/transport.ts'
import { FIND_MS_MAX } from '../discovery/sources.ts'
import type { WitnessAnswer, WitnessChannel, WitnessExchange } from './witness-client.ts'
import type { WitnessPoller } from './witness-poller.ts'

/** The end of an exchange. */
export type WitnessEvent = { type: 'witnessAnswered'; answer: WitnessAnswer } | { type: 'witnessFailed' }

export interface WitnessDriverDeps {
  readonly witness: WitnessChannel
  readonly clock: Clock
  readonly poller: WitnessPoller
  readonly canVote: boolean
  readonly step: (event: WitnessEvent) => void
}

export class WitnessDriver implements DiscoverySource {
  readonly name = 'witness'
  readonly #deps: WitnessDriverDeps
  readonly #firstExchange = Promise.withResolvers<void>()
  /** Set if the last exchange has failed because of a wrong setup. */
  #setupError: MeshError | undefined

  constructor(deps: WitnessDriverDeps) {
    this.#deps = deps
  }

  /** The channel has logged a failure already. */
  perform(exchange: WitnessExchange): void {
    const { witness, step } = this.#deps
    const ended = (event: WitnessEvent, error?: unknown): void => {
      this.#setupError = isMeshError(error, 'ERR_MESH_OPTION') ? error : undefined
      this.#firstExchange.resolve()
      step(event)
    }
    witness.exchange(exchange).then(
      answer => ended({ type: 'witnessAnswered', answer }),
      (error: unknown) => ended({ type: 'witnessFailed' }, error)
    )
  }

  async find(): Promise<readonly Address[]> {
    await this.#firstExchange.promise
    return this.#deps.poller.rows.addresses
  }

  /** Resolves when the first exchange has ended, or has taken as long as a discovery source may. */
  async whenTried(): Promise<void> {
    await within(this.#deps.clock, FIND_MS_MAX, this.#firstExchange.promise)
  }

  /** Throws if the witness has reported a wrong setup, such as a missing table. A witness that is down is no error. */
  checkSetup(): void {
    if (this.#setupError !== undefined) throw this.#setupError
  }

  /** If the row cannot be removed, it expires. */
  async stop(self: PeerId): Promise<void> {
    const { witness, clock, poller, canVote } = this.#deps
    if (canVote && poller.isCurrent)
      await within(clock, FIND_MS_MAX, Promise.allSettled([witness.exchange({ removals: [self] })]))
    witness.close()
  }
}
