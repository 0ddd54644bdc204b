/**
 * A set with fast access to its oldest value. A `Set` first skips all deleted values, which is slow in a long queue.
 */
import { SequenceMap } from './sequence-map.ts'

export class QueueSet<V> {
  readonly #numbers = new Map<V, number>()
  readonly #values = new SequenceMap<V>()
  #arrivals = 0

  get first(): V | undefined {
    return this.#values.get(this.#values.first ?? 0)
  }

  add(value: V): void {
    if (this.#numbers.has(value)) return
    this.#numbers.set(value, ++this.#arrivals)
    this.#values.set(this.#arrivals, value)
  }

  delete(value: V): void {
    this.#values.delete(this.#numbers.get(value) ?? 0)
    this.#numbers.delete(value)
  }

  clear(): void {
    for (const value of this.#numbers.keys()) this.delete(value)
  }
}
