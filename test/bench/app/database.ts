/**
 * The origin of the application: a file that all processes share, with the current version of each product. No two
 * versions are equal, even of different products, so a version alone tells which write a read has seen. The first version
 * of a product is its id.
 */
import { openSync, readSync, writeFileSync, writeSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Product, parsed, product } from '../workload.ts'

const QUERY_MS = 2

export class Database {
  queries = 0
  readonly #file: number
  readonly #cell = new Float64Array(1)

  static create(path: string, products: number): void {
    const versions = Float64Array.from({ length: products }, (_, id) => id)
    writeFileSync(path, versions)
  }

  constructor(path: string) {
    this.#file = openSync(path, 'r+')
  }

  /** The row is read before the delay, so a write can overtake the reply, as with a real database. */
  async query(id: number): Promise<Product> {
    this.queries++
    readSync(this.#file, this.#cell, 0, this.#cell.byteLength, id * this.#cell.byteLength)
    const row = parsed(product(id, this.#cell[0] as number))
    await sleep(QUERY_MS)
    return row
  }

  update(id: number, version: number): void {
    this.#cell[0] = version
    writeSync(this.#file, this.#cell, 0, this.#cell.byteLength, id * this.#cell.byteLength)
  }
}
