/**
 * The address of the dashboard, and the line that tells it to a developer.
 *
 * The line contains the access token. So it goes to a terminal, and never to a log that others may read.
 */
import cluster from 'node:cluster'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { RequestListener, Server } from 'node:http'
import type { AddressInfo } from 'node:net'

/** Node tells here of each server that begins to listen. */
const LISTENING = 'tracing:net.server.listen:asyncEnd'

/** A server of Node, as far as its address needs it. */
export type Listener = Pick<Server, 'address'>

/** Undefined if the server has no port. */
export function originOf(server: Listener): string | undefined {
  const place = server.address() as AddressInfo | string | null
  if (place === null || typeof place === 'string') return undefined
  const { address, port } = place
  const isEverywhere = address === '::' || address === '0.0.0.0'
  const host = isEverywhere ? 'localhost' : address.includes(':') ? `[${address}]` : address
  return `${'setSecureContext' in server ? 'https' : 'http'}://${host}:${port}`
}

/**
 * Writes one line to the terminal when the dashboard has its first server. A server whose listener is the dashboard
 * itself is known as soon as it listens. Any other one is known with its first request.
 */
export class TerminalLine {
  readonly #lineFor: (server: Listener, mountedAt?: string) => Promise<string>
  readonly #onListening: (event: unknown) => void
  /** The workers of a cluster have one address, so the first of them tells it. */
  #isDone = !process.stderr.isTTY || (cluster.worker?.id ?? 1) > 1

  constructor(page: RequestListener, lineFor: (server: Listener, mountedAt?: string) => Promise<string>) {
    this.#lineFor = lineFor
    this.#onListening = event => {
      const { server } = event as { readonly server: Server }
      if (server.listeners('request').includes(page)) this.note(server)
    }
    if (!this.#isDone) subscribe(LISTENING, this.#onListening)
  }

  note(server: Listener | undefined, mountedAt?: string): void {
    if (this.#isDone || server === undefined || originOf(server) === undefined) return
    this.skip()
    void this.#lineFor(server, mountedAt).then(line => process.stderr.write(`${line}\n`))
  }

  /** The application tells the address itself. */
  skip(): void {
    this.#isDone = true
    unsubscribe(LISTENING, this.#onListening)
  }
}
