/** A request for the dashboard, the same for servers of Node and for web-standard routers. */
import type { Server } from 'node:http'

/** A request, as `authorize` sees it. */
export interface Visitor {
  /** The HTTP method. */
  readonly method: string
  /** The URL of the request. */
  readonly url: string
  /** The names are in lower case. */
  readonly headers: Readonly<Record<string, string | readonly string[] | undefined>>
  /** The IP address of the client, if it is known. */
  readonly remoteAddress: string | undefined
}

export interface Visit extends Visitor {
  /** The rest of the path. Undefined if the slash after the address of the dashboard is missing. */
  readonly name: string | undefined
  readonly query: URLSearchParams
  /** False once the server takes no more connections. An open page must not keep it from closing. */
  readonly isServing: () => boolean
}

/** The socket of a request, as far as the dashboard needs it. */
export interface Connection {
  /** The IP address of the client. */
  readonly remoteAddress?: string | undefined
  /** Node sets it on each socket that a server has accepted. */
  readonly server?: Pick<Server, 'listening' | 'address'> | null | undefined
}

export interface HttpRequest {
  readonly url?: string | undefined
  readonly method?: string | undefined
  readonly headers: Visitor['headers']
  readonly socket: Connection
}

/** Returns undefined if the request is not for the dashboard at `path`. */
export function visitOf({ url = '/', method = 'GET', headers, socket }: HttpRequest, path: string): Visit | undefined {
  const [pathname = '', query = ''] = url.split('?', 2)
  if (pathname !== path && !pathname.startsWith(`${path}/`)) return undefined
  return {
    url,
    method,
    headers,
    remoteAddress: socket.remoteAddress,
    name: pathname === path ? undefined : pathname.slice(path.length + 1),
    query: new URLSearchParams(query),
    isServing: () => socket.server?.listening !== false
  }
}
