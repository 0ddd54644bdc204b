/** The connections of the load balancer to one HTTP server. */
import { Agent, type IncomingMessage, request } from 'node:http'
import { text } from 'node:stream/consumers'

const REQUEST_MS_MAX = 30_000

export class Upstream {
  readonly #port: number
  readonly #agent = new Agent({ keepAlive: true, timeout: REQUEST_MS_MAX })
  readonly #inFlight = new Set<Promise<unknown>>()

  constructor(port: number) {
    this.#port = port
  }

  /** Resolves with the parsed body. A failed request is not retried. */
  send<Body>(method: string, path: string): Promise<Body> {
    const body = this.#exchange<Body>(method, path).finally(() => this.#inFlight.delete(body))
    this.#inFlight.add(body)
    return body
  }

  /** Waits for the requests in flight, and closes the connections. */
  async drain(): Promise<void> {
    await Promise.allSettled(this.#inFlight)
    this.#agent.destroy()
  }

  async #exchange<Body>(method: string, path: string): Promise<Body> {
    const response = await new Promise<IncomingMessage>((resolve, reject) => {
      const sent = request({ host: '127.0.0.1', port: this.#port, method, path, agent: this.#agent }, resolve)
      sent.on('timeout', () => sent.destroy(new Error(`No response to ${path} within ${REQUEST_MS_MAX} ms.`)))
      sent.on('error', reject).end()
    })
    const body = await text(response)
    if (response.statusCode !== 200) throw new Error(body)
    return JSON.parse(body)
  }
}
