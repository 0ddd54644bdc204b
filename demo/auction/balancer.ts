/**
 * A round-robin load balancer for HTTP and WebSocket, in the place of nginx or a Kubernetes Service. It has no sticky
 * sessions and never retries, so a client sees every request that a process fails.
 */
import { createServer, type IncomingMessage, request, type ServerResponse } from 'node:http'
import { connect } from 'node:net'
import { type Duplex, pipeline } from 'node:stream'
import { setTimeout as sleep } from 'node:timers/promises'

const DRAIN_MS_MAX = 30_000

interface Backend {
  readonly url: string
  /** Each resolves when its response has been sent. */
  readonly requests: Set<Promise<void>>
}

export class Balancer {
  readonly server = createServer()
    .on('request', (incoming, response) => this.#forward(incoming, response))
    .on('upgrade', (incoming, socket, head) => this.#tunnel(incoming, socket, head))
  #backends: Backend[] = []
  #turn = 0

  add(url: string): void {
    this.#backends.push({ url, requests: new Set() })
  }

  /** Stops routing requests to a process, and resolves when it has answered those in flight. */
  async drain(url: string): Promise<void> {
    const requests = this.#backends.find(backend => backend.url === url)?.requests ?? []
    this.#backends = this.#backends.filter(backend => backend.url !== url)
    await Promise.race([Promise.all(requests), sleep(DRAIN_MS_MAX)])
  }

  #next(): Backend | undefined {
    return this.#backends[this.#turn++ % this.#backends.length]
  }

  #forward(incoming: IncomingMessage, response: ServerResponse): void {
    const backend = this.#next()
    if (backend === undefined) {
      response.writeHead(503).end('No process is ready.')
      return
    }
    const answered = new Promise<void>(resolve => response.once('close', resolve))
    backend.requests.add(answered)
    void answered.then(() => backend.requests.delete(answered))

    const { url: path, method, headers } = incoming
    const outgoing = request(backend.url, { path, method, headers }, answer => {
      response.writeHead(answer.statusCode as number, answer.headers)
      // If either side disconnects, `pipeline` closes the other one, so there is nobody to report the error to.
      pipeline(answer, response, () => {})
    })
    outgoing.on('error', error => {
      if (response.headersSent) response.destroy()
      else response.writeHead(502).end(error.message)
    })
    incoming.on('error', () => outgoing.destroy()).pipe(outgoing)
  }

  #tunnel({ method, url, headers }: IncomingMessage, client: Duplex, head: Buffer): void {
    const backend = this.#next()
    if (backend === undefined) {
      client.destroy()
      return
    }
    const { hostname, port } = new URL(backend.url)
    const upstream = connect(Number(port), hostname)
    const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`)
    upstream.write(`${method} ${url} HTTP/1.1\r\n${lines.join('')}\r\n`)
    upstream.write(head)
    // However the tunnel ends, the client reconnects.
    pipeline(client, upstream, client, () => client.destroy())
  }
}
