/**
 * What one process has done during a run. A run has millions of reads, so they are recorded in typed arrays, where they
 * do not burden the garbage collector of the measured process.
 */

/** The values of one index in all columns describe one read. Times are by `nowMs`. */
export type Reads = Readonly<Record<'version' | 'beganMs', Float64Array>>
export type Writes = Readonly<Record<'id' | 'version' | 'beganMs' | 'resolvedMs', Float64Array>>

export interface Log {
  readonly reads: Reads
  readonly writes: Writes
  /** The latency of each request. */
  readonly requestsMs: Float64Array
  readonly errors: readonly string[]
}

/** The monotonic clock of the machine. Unlike `performance.now()`, it is the same in all processes. */
export function nowMs(): number {
  const time = process.hrtime()
  return time[0] * 1e3 + time[1] / 1e6
}

export class Recorder {
  readonly #reads = { version: new Column(), beganMs: new Column() }
  readonly #writes = { id: new Column(), version: new Column(), beganMs: new Column(), resolvedMs: new Column() }
  readonly #requestsMs = new Column()
  readonly #errors: string[] = []

  read(version: number, beganMs: number): void {
    this.#reads.version.add(version)
    this.#reads.beganMs.add(beganMs)
  }

  write(id: number, version: number, beganMs: number): void {
    this.#writes.id.add(id)
    this.#writes.version.add(version)
    this.#writes.beganMs.add(beganMs)
    this.#writes.resolvedMs.add(nowMs())
  }

  request(beganMs: number): void {
    this.#requestsMs.add(nowMs() - beganMs)
  }

  failure(error: unknown): void {
    this.#errors.push(String(error))
  }

  get log(): Log {
    const reads = valuesOf(this.#reads)
    const writes = valuesOf(this.#writes)
    return { reads, writes, requestsMs: this.#requestsMs.values, errors: this.#errors }
  }
}

class Column {
  #numbers = new Float64Array(4_096)
  #length = 0

  add(number: number): void {
    if (this.#length === this.#numbers.length) {
      const larger = new Float64Array(2 * this.#length)
      larger.set(this.#numbers)
      this.#numbers = larger
    }
    this.#numbers[this.#length++] = number
  }

  get values(): Float64Array {
    return this.#numbers.subarray(0, this.#length)
  }
}

function valuesOf<N extends string>(columns: Record<N, Column>): Record<N, Float64Array> {
  const entries = Object.entries<Column>(columns).map(([name, column]) => [name, column.values])
  return Object.fromEntries(entries)
}
