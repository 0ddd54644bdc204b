/** Like a `SequenceMap`, for numbers that may also come in any order. A new entry moves only those of its own block. */
import { SequenceMap } from './sequence-map.ts'

const BLOCK_NUMBERS = 512

export class BlockMap<V> {
  /** No block is empty. */
  readonly #blocks = new SequenceMap<SequenceMap<V>>()
  #size = 0

  get size(): number {
    return this.#size
  }

  get first(): number | undefined {
    return this.#blocks.get(this.#blocks.first ?? 0)?.first
  }

  get(number: number): V | undefined {
    return this.#blocks.get(blockOf(number))?.get(number)
  }

  set(number: number, value: V): void {
    const block = this.#blocks.get(blockOf(number)) ?? new SequenceMap()
    const before = block.size
    if (before === 0) this.#blocks.set(blockOf(number), block)
    block.set(number, value)
    this.#size += block.size - before
  }

  delete(number: number): boolean {
    const block = this.#blocks.get(blockOf(number))
    if (!block?.delete(number)) return false
    if (block.size === 0) this.#blocks.delete(blockOf(number))
    this.#size--
    return true
  }

  *[Symbol.iterator](): Iterator<readonly [number, V]> {
    for (const [, block] of this.#blocks) yield* block
  }
}

function blockOf(number: number): number {
  return Math.floor(number / BLOCK_NUMBERS)
}
