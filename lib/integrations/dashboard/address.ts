/**
 * Computes the address of the dashboard, and prints it for the developer.
 *
 * The address contains the access token, so it is printed only to a terminal, never to a log that others may read.
 */
import cluster from 'node:cluster'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { RequestListener, Server } from 'node:http'
import type { AddressInfo } from 'node:net'

/** The diagnostics channel on which Node reports each server that starts listening. */
const LISTENING = 'tracing:net.server.listen:asyncEnd'

/** A server of Node, as far as its address needs it. */
export type Listener = Pick<Server, 'address'>

/** Undefined if the server has no port. */
export function originOf(server: Listener): string | undefined {
  const place = server.address() as AddressInfo | string | null
  if (place === null || typeof place === 'string') return undefined
  const { address, port } = place
  const isEverywhere = address === '::' || address === '0.0.0.0'
  const literal = address.includes(':') ? `[${address}]` : address
  const host = isEverywhere ? 'localhost' : literal
  return `${'setSecureContext' in server ? 'https' : 'http'}://${host}:${port}`
}

/**
 * Prints the dashboard's address once, as soon as its server is known. If the dashboard is the server's request
 * listener, that is when the server starts listening. Otherwise it is at the first request.
 */
export class TerminalLine {
  readonly #lineFor: (server: Listener, mountedAt?: string) => Promise<string>
  readonly #onListening: (event: unknown) => void
  /** The workers of a cluster share one address, so only the first one prints it. */
  #isDone = !process.stderr.isTTY || (cluster.worker?.id ?? 1) > 1

  constructor(page: RequestListener, lineFor: (server: Listener, mountedAt?: string) => Promise<string>) {
    this.#lineFor = lineFor
    this.#onListening = event => {
      const { server } = event as { readonly server: Server }
      if (server.listeners('request').includes(page)) this.note(server)
    }
    if (!this.#isDone) subscribe(LISTENING, this.#onListening)
  }

  note(server: Listener | null | undefined, mountedAt?: string): void {
    if (this.#isDone || !server || originOf(server) === undefined) return
    this.skip()
    void this.#lineFor(server, mountedAt).then(line => process.stderr.write(`${line}\n`))
  }

  /** Suppresses the line, because it has been printed or the application shows the address itself. */
  skip(): void {
    this.#isDone = true
    unsubscribe(LISTENING, this.#onListening)
  }
}
