/**
 * The witness of a data thread. A function cannot be passed to a thread, so the application performs the exchanges on
 * its own connection. While it blocks, the witness seems slow to the thread, which keeps its quorum.
 */
import type { WitnessAnswer, WitnessChannel, WitnessExchange } from '../../cluster/witness/witness-client.ts'

export class ForwardedWitness implements WitnessChannel {
  readonly #send: (exchange: WitnessExchange) => void
  /** The exchanges in flight, two at most. The application answers them in order. */
  readonly #pending: PromiseWithResolvers<WitnessAnswer>[] = []

  constructor(send: (exchange: WitnessExchange) => void) {
    this.#send = send
  }

  exchange(exchange: WitnessExchange): Promise<WitnessAnswer> {
    const pending = Promise.withResolvers<WitnessAnswer>()
    this.#pending.push(pending)
    this.#send(exchange)
    return pending.promise
  }

  /** Undefined if the exchange has failed. */
  answered(answer: WitnessAnswer | undefined): void {
    const pending = this.#pending.shift()
    if (answer === undefined) pending?.reject(new Error('the application has no answer from the witness'))
    else pending?.resolve(answer)
  }

  /** The connection belongs to the application. */
  close(): void {}
}
