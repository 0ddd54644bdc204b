/**
 * The witness of a data thread. A function cannot be passed to a thread, so the application performs the exchanges on
 * its own connection. While it blocks, the witness seems slow to the thread, which keeps its quorum.
 */
import type { WitnessRow } from '../../base/ports/witness.ts'
import type { WitnessExchange } from '../../cluster/membership/member-table.ts'
import type { WitnessChannel } from '../../cluster/membership/witness-client.ts'

export class ForwardedWitness implements WitnessChannel {
  readonly #send: (exchange: WitnessExchange) => void
  /** The exchanges in flight, two at most. The application answers them in order. */
  readonly #pending: PromiseWithResolvers<readonly WitnessRow[]>[] = []

  constructor(send: (exchange: WitnessExchange) => void) {
    this.#send = send
  }

  exchange(exchange: WitnessExchange): Promise<readonly WitnessRow[]> {
    const pending = Promise.withResolvers<readonly WitnessRow[]>()
    this.#pending.push(pending)
    this.#send(exchange)
    return pending.promise
  }

  /** Undefined if the exchange has failed. */
  answered(rows: readonly WitnessRow[] | undefined): void {
    const pending = this.#pending.shift()
    if (rows === undefined) pending?.reject(new Error('the application has no answer from the witness'))
    else pending?.resolve(rows)
  }

  /** The connection belongs to the application. */
  close(): void {}
}
