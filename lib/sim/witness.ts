/**
 * A witness in virtual time. Like a database, it takes a moment to receive a request and another to answer, and some
 * members may be cut off from it.
 */

import type { Random } from '../base/ports/runtime.ts'
import type { Witness, WitnessConnection, WitnessRow } from '../base/ports/witness.ts'
import type { CutKind } from './network.ts'
import type { Process, World } from './world.ts'

export class SimWitness {
  /** The time that a request or an answer takes at least. Each takes up to twice as long. */
  delayMs = 0.5
  /** The processes that cannot reach the witness, by name. A cut outlasts a restart. */
  readonly cuts = new Map<string, CutKind>()
  readonly #world: World
  readonly #random: Random
  readonly #tables = new Map<string, Map<string, WitnessRow>>()

  constructor(world: World, random: Random) {
    this.#world = world
    this.#random = random
  }

  /** The rows of one mesh, by id. */
  rowsOf({ mesh, region }: Parameters<Witness['connect']>[0]): Map<string, WitnessRow> {
    return this.#tables.getOrInsertComputed(JSON.stringify([mesh, region]), () => new Map())
  }

  usedBy(process: Process): Witness {
    return { connect: scope => this.#call(process, () => this.#connection(process, this.rowsOf(scope))) }
  }

  #connection(process: Process, rows: Map<string, WitnessRow>): WitnessConnection {
    const write = (row: WitnessRow): void => {
      if (row.version > (rows.get(row.id)?.version ?? 0)) rows.set(row.id, row)
    }
    return {
      write: row => this.#call(process, () => write(row)),
      read: () => this.#call(process, () => [...rows.values()]),
      remove: id => this.#call(process, () => void rows.delete(id)),
      close: () => {}
    }
  }

  /** A cut may also lose the answer to a request that has taken effect. */
  async #call<T>(process: Process, work: () => T): Promise<T> {
    await this.#travel(process)
    const result = work()
    await this.#travel(process)
    return result
  }

  /** Never settles behind a silent cut, or if the process has died. */
  #travel(process: Process): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#world.after(this.delayMs * (1 + this.#random.float()), process, () => {
        const cut = this.cuts.get(process.name)
        if (cut === undefined) resolve()
        else if (cut !== 'silent') reject(new Error('the connection to the simulated witness was refused'))
      })
    })
  }
}
