/** The proxy in front of one pod. It limits the requests in flight, and sheds those that have queued for too long. */
import { Upstream } from '../production/upstream.ts'

const CONNECTIONS = 64
const QUEUE_MS_MAX = 2_000

export class ShedError extends Error {}

interface Waiter {
  readonly sinceMs: number
  readonly admit: () => void
  readonly shed: (error: ShedError) => void
}

export class PodProxy {
  readonly #upstream: Upstream
  readonly #queue: Waiter[] = []
  readonly #open = new Set<Promise<unknown>>()
  #freeConnections = CONNECTIONS

  constructor(port: number) {
    this.#upstream = new Upstream(port)
  }

  /** Resolves with the parsed body. */
  send<Body>(method: string, path: string): Promise<Body> {
    const body = this.#forward<Body>(method, path).finally(() => this.#open.delete(body))
    this.#open.add(body)
    return body
  }

  /** Node accepts one connection in each turn of its event loop, so an overloaded pod would take long to accept all. */
  async openAllConnections(): Promise<void> {
    await Promise.all(Array.from({ length: CONNECTIONS }, () => this.send('GET', '/health')))
  }

  /** Waits for the requests that are queued or in flight, and closes the connections. */
  async drain(): Promise<void> {
    await Promise.allSettled(this.#open)
    await this.#upstream.drain()
  }

  async #forward<Body>(method: string, path: string): Promise<Body> {
    await new Promise<void>((admit, shed) => {
      this.#queue.push({ sinceMs: performance.now(), admit, shed })
      this.#advanceQueue()
    })
    try {
      return await this.#upstream.send<Body>(method, path)
    } finally {
      this.#freeConnections++
      this.#advanceQueue()
    }
  }

  #advanceQueue(): void {
    const oldestMs = performance.now() - QUEUE_MS_MAX
    while (this.#queue[0] !== undefined && this.#queue[0].sinceMs < oldestMs) this.#queue.shift()?.shed(new ShedError())
    for (const waiter of this.#queue.splice(0, this.#freeConnections)) {
      this.#freeConnections--
      waiter.admit()
    }
  }
}
