/**
 * A sorted map for numeric keys that mostly increase, such as call ids.
 *
 * It is stored in two arrays, so it does not burden the garbage collector as a `Map` would (`high-churn-map.ts`).
 */
export class SequenceMap<V> {
  readonly #numbers: number[] = []
  /** The value of each number. It is undefined if the entry was deleted. */
  readonly #values: (V | undefined)[] = []
  /** All entries before this index are deleted. */
  #from = 0
  #size = 0

  get size(): number {
    return this.#size
  }

  /** The lowest number. */
  get first(): number | undefined {
    return this.#numbers[this.#from]
  }

  get(number: number): V | undefined {
    const place = this.#placeOf(number)
    return this.#numbers[place] === number ? this.#values[place] : undefined
  }

  set(number: number, value: V): void {
    const place = this.#placeOf(number)
    if (this.#numbers[place] === number) {
      if (this.#values[place] === undefined) this.#size++
      this.#values[place] = value
      return
    }
    this.#size++
    if (place === this.#numbers.length) {
      this.#numbers.push(number)
      this.#values.push(value)
    } else {
      this.#numbers.splice(place, 0, number)
      this.#values.splice(place, 0, value)
    }
  }

  delete(number: number): boolean {
    const place = this.#placeOf(number)
    if (this.#numbers[place] !== number || this.#values[place] === undefined) return false
    this.#values[place] = undefined
    this.#size--
    while (this.#from < this.#values.length && this.#values[this.#from] === undefined) this.#from++
    if (this.#numbers.length > 2 * this.#size + DELETED_MAX) this.#compact()
    return true
  }

  /** Iterates over a snapshot. Both arrays are copied, because a delete may move all entries. */
  *[Symbol.iterator](): Iterator<readonly [number, V]> {
    const numbers = [...this.#numbers]
    for (const [place, value] of [...this.#values].entries())
      if (value !== undefined) yield [numbers[place] as number, value]
  }

  /**
   * The index of this number, or its insertion point. Usually a new number is the highest, and an old one the lowest.
   */
  #placeOf(number: number): number {
    let low = this.#from
    let high = this.#numbers.length
    if (high === low || number > (this.#numbers[high - 1] as number)) return high
    if (number === this.#numbers[low]) return low
    while (low < high) {
      const middle = (low + high) >>> 1
      if ((this.#numbers[middle] as number) < number) low = middle + 1
      else high = middle
    }
    return low
  }

  /** Removes the deleted entries. */
  #compact(): void {
    let size = 0
    for (let place = this.#from; place < this.#values.length; place++) {
      if (this.#values[place] === undefined) continue
      this.#numbers[size] = this.#numbers[place] as number
      this.#values[size++] = this.#values[place]
    }
    this.#numbers.length = size
    this.#values.length = size
    this.#from = 0
  }
}

/** The arrays are compacted when the deleted entries outnumber the live ones by more than this. */
const DELETED_MAX = 256
