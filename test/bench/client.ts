/**
 * The client process of one contender, which follows the orders of its parent. Each caller waits for its answer, and
 * then asks for the next key at once. Every answer is checked.
 */
import { type Contender, type ContenderPlan, contender } from './contenders.ts'
import { quantile } from './rounds.ts'
import './steady.ts'
import { parsed, product } from './workload.ts'

/** The number of distinct values. It is prime, so a key rarely gets the value that it has already. */
const VALUES = 251
/** A prime step through the keys visits all of them, in another order than that of the store. */
const KEY_STEP = 7_919
const LATENCIES_MAX = 1 << 17
/** The number of calls between two looks at the clock, if such a look takes longer than a call. */
const CALLS_PER_CLOCK_READ = 32

/** A product has at least `bytes` as JSON, and a small object about 100. */
export interface Filling {
  readonly keys: number
  readonly value: keyof typeof VALUE_KINDS
  readonly bytes: number
}

const VALUE_KINDS = {
  buffer: (_: number, bytes: number) => Buffer.alloc(bytes, 7),
  small: smallObject,
  product: paddedProduct
}

export type Operation = 'get' | 'many' | 'set' | 'setNew' | 'setMany' | 'load'

export type Order =
  | ({ readonly do: 'fill' } & Filling)
  | { readonly do: 'setNew'; readonly count: number }
  | {
      readonly do: 'run'
      readonly operation: Operation
      readonly callers: number
      readonly ms: number
      /** The calls are too short to measure each one. */
      readonly untimed?: boolean
    }
  | { readonly do: 'end' }

export interface Slice {
  readonly calls: number
  readonly callsPerS: number
  readonly p50Us: number
  readonly p99Us: number
  /** CPU time of the client for each call. */
  readonly cpuUs: number
}

export type Answer = { readonly slice: Slice } | { readonly done: true } | { readonly error: string }

const KEYS_AT_ONCE = 100

class Client {
  readonly #contender: Contender
  #keys: readonly string[] = []
  #values: readonly unknown[] = []
  #keyIndex = 0
  #valueIndex = 0
  #newKeys = 0
  readonly #load = async (): Promise<unknown> => this.#value()

  constructor(contender: Contender) {
    this.#contender = contender
  }

  async perform(order: Order): Promise<Answer> {
    switch (order.do) {
      case 'fill':
        return this.#fill(order)
      case 'setNew':
        return this.#setNew(order.count)
      case 'run':
        return { slice: await this.#run(order) }
      case 'end':
        this.#contender.verify?.()
        await this.#contender.close()
        return { done: true }
    }
  }

  async #fill({ keys, value, bytes }: Filling): Promise<Answer> {
    this.#keys = Array.from({ length: keys }, (_, i) => `product:${String(i).padStart(6, '0')}`)
    this.#values = Array.from({ length: VALUES }, (_, i) => VALUE_KINDS[value](i, bytes))
    for (let i = 0; i < keys; i += KEYS_AT_ONCE)
      await Promise.all(this.#keys.slice(i, i + KEYS_AT_ONCE).map(key => this.#contender.set(key, this.#value())))
    return { done: true }
  }

  async #setNew(count: number): Promise<Answer> {
    for (let done = 0; done < count; done += KEYS_AT_ONCE)
      await Promise.all(Array.from({ length: KEYS_AT_ONCE }, () => this.#call('setNew')))
    return { done: true }
  }

  async #run({ operation, callers, ms, untimed = false }: Order & { do: 'run' }): Promise<Slice> {
    await this.#contender.prepare?.(this.#keys)
    const latencies = new Float64Array(LATENCIES_MAX)
    const tally = { calls: 0 }
    const cpu = process.cpuUsage()
    const began = performance.now()
    const until = began + ms
    const callersDone = Array.from({ length: callers }, () =>
      untimed ? this.#untimed(tally, until) : this.#timed(operation, tally, latencies, until)
    )
    await Promise.all(callersDone)
    const tookMs = performance.now() - began
    const { user, system } = process.cpuUsage(cpu)
    const measured = latencies.subarray(0, Math.min(tally.calls, LATENCIES_MAX))
    return {
      calls: tally.calls,
      callsPerS: tally.calls / (tookMs / 1_000),
      p50Us: untimed ? Number.NaN : quantile(measured, 0.5) * 1_000,
      p99Us: untimed ? Number.NaN : quantile(measured, 0.99) * 1_000,
      cpuUs: (user + system) / tally.calls
    }
  }

  async #timed(operation: Operation, tally: { calls: number }, latencies: Float64Array, until: number): Promise<void> {
    for (let now = performance.now(); now < until;) {
      await this.#call(operation)
      const after = performance.now()
      latencies[tally.calls++ % LATENCIES_MAX] = after - now
      now = after
    }
  }

  async #call(operation: Operation): Promise<void> {
    if (operation === 'get') return check(await this.#contender.get(this.#key()))
    if (operation === 'load') return check(await this.#contender.load?.(`missing:${this.#newKeys++}`, this.#load))
    if (operation === 'set' || operation === 'setNew') {
      await this.#contender.set(operation === 'set' ? this.#key() : `new:${this.#newKeys++}`, this.#value())
      return
    }
    const batch = Array.from({ length: KEYS_AT_ONCE }, () => this.#key())
    if (operation === 'setMany') {
      await this.#contender.setMany?.(batch.map(key => [key, this.#value()]))
      return
    }
    const values = await this.#contender.getMany(batch)
    for (const value of values) check(value)
  }

  async #untimed(tally: { calls: number }, until: number): Promise<void> {
    const { getNow } = this.#contender
    while (performance.now() < until) {
      if (getNow !== undefined)
        for (let i = 0; i < CALLS_PER_CLOCK_READ; i++) {
          const key = this.#key()
          if (getNow(key) === undefined) check(await this.#contender.get(key))
        }
      else for (let i = 0; i < CALLS_PER_CLOCK_READ; i++) check(await this.#contender.get(this.#key()))
      tally.calls += CALLS_PER_CLOCK_READ
    }
  }

  #key(): string {
    this.#keyIndex = (this.#keyIndex + KEY_STEP) % this.#keys.length
    return this.#keys[this.#keyIndex] as string
  }

  #value(): unknown {
    return this.#values[this.#valueIndex++ % VALUES]
  }
}

/** All products get the same padding, so their lengths still vary. Product 0 is the shortest one. */
function paddedProduct(i: number, bytes: number): object {
  const value = product(i, i)
  const missingBytes = Math.max(0, bytes - JSON.stringify(product(0, 0)).length)
  return parsed({ ...value, description: value.description + 'x'.repeat(missingBytes) })
}

function smallObject(i: number): object {
  const stock = { berlin: 7, oslo: 0 }
  return { id: i, name: `Espresso machine ${i}`, price: 249.5, currency: 'EUR', stock, tags: ['kitchen', 'coffee'] }
}

function check(value: unknown): void {
  if (value === undefined || value === null) throw new Error('a value that was set is missing')
}

function sendAnswer(answer: Answer): void {
  process.send?.(answer)
}

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())
const client = new Client(await contender(JSON.parse(process.argv[2] as string) as ContenderPlan))
process.on('message', (order: Order) => {
  client.perform(order).then(sendAnswer, (error: Error) => sendAnswer({ error: error.stack ?? error.message }))
})
sendAnswer({ done: true })
