/**
 * `cachemesh/dashboard`: a dashboard of the mesh, served by the application itself. One line mounts it:
 * `server.on('request', dashboard(mesh))`.
 *
 *   request ─▶ is it for the dashboard? ─ no ─▶ left to the application
 *                └─ yes ─▶ may this visitor see it? ─▶ static file, live events, metrics, explanation or action
 *
 * The answers are web-standard responses. `node-server.ts` turns them into those of Node.
 */

import { EventEmitter } from 'node:events'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { isMeshError, type Key, type Mesh, MeshError } from '../../index.ts'
import { checkMesh } from '../shared/check-mesh.ts'
import { type KeyReport, keyOf, keyReportOf } from '../shared/key-report.ts'
import { type Authorize, isFromElsewhere, isSameOrigin, refusalOf } from './access.ts'
import { type Action, Actions } from './actions.ts'
import { type Listener, originOf, TerminalLine } from './address.ts'
import { Journal } from './journal.ts'
import { serve } from './node-server.ts'
import { json, pageFile, redirect, text } from './responses.ts'
import { Sampler } from './sampler.ts'
import { TokenGuard } from './token.ts'
import { Viewers } from './viewers.ts'
import { type Connection, type Visit, visitOf } from './visit.ts'

export type { Authorize } from './access.ts'
export type { Action } from './actions.ts'
export type { MemberSample, Sample } from './sample.ts'
export type { Connection, Visitor } from './visit.ts'

export interface DashboardOptions {
  /** The address of the dashboard. Default '/cachemesh'. */
  readonly path?: string | undefined
  /**
   * Decides who may see the dashboard and press its buttons. Without it, a visitor needs the access token that
   * `npx cachemesh token` prints. A refused browser asks for a name and a password, which arrive in
   * `headers.authorization`.
   */
  readonly authorize?: Authorize | undefined
  /**
   * The buttons of the dashboard, by label. An action may report lines while it runs, and returns its result as a line.
   * Without actions the dashboard only reads.
   */
  readonly actions?: Readonly<Record<string, Action>> | undefined
}

/** A request handler that serves the dashboard. */
export interface Dashboard {
  /** As middleware for Express and similar frameworks, it passes requests for other paths to `next`. */
  (request: IncomingMessage, response: ServerResponse, next: (error?: unknown) => void): void
  /**
   * For `server.on('request')`, `createServer`, and inside of another handler. Returns true if the request was for the
   * dashboard, and false if it is left to the application.
   */
  (request: IncomingMessage, response: ServerResponse): boolean
  /**
   * Serves the dashboard in Hono and other routers that use web-standard requests.
   *
   * @param connection The socket of the request. With it, an open dashboard does not keep the server from closing.
   * @example
   * import { dashboard } from 'cachemesh/dashboard'
   *
   * const page = dashboard(mesh)
   * export const GET = (request: Request) => page.fetch(request)
   */
  fetch(request: Request, connection?: Connection): Promise<Response>
  /**
   * Returns the URL of the dashboard on a server that listens on a port. The URL contains the access token, so keep it
   * out of logs.
   *
   * @example
   * import { createServer } from 'node:http'
   * import { dashboard } from 'cachemesh/dashboard'
   *
   * const page = dashboard(mesh)
   * const server = createServer(page).listen(9090, '127.0.0.1', async () => {
   *   const url = await page.addressOn(server)
   * })
   */
  addressOn(server: Listener): Promise<string>
}

const OPTIONS = ['path', 'authorize', 'actions']

/**
 * Creates a request handler that serves a live dashboard of the whole mesh, by default at `/cachemesh`.
 *
 * @example
 * import { dashboard } from 'cachemesh/dashboard'
 *
 * app.use(dashboard(mesh))
 */
export function dashboard(mesh: Mesh, options: DashboardOptions = {}): Dashboard {
  checkMesh(mesh)
  const path = checkedPath(options)
  const lock = new TokenGuard(mesh)
  const page = new DashboardHandler(mesh, lock, options)

  const terminal = new TerminalLine(
    handle,
    async (...place) => `The dashboard of the mesh '${mesh.name}': ${await addressAt(...place)}`
  )

  async function addressAt(server: Listener, mountedAt = ''): Promise<string> {
    const address = `${originOf(server)}${mountedAt}${path}/`
    return options.authorize === undefined ? `${address}#${await lock.token()}` : address
  }

  function addressOn(server: Listener): Promise<string> {
    terminal.skip()
    return addressAt(server)
  }

  function handle(this: unknown, request: IncomingMessage, response: ServerResponse, next?: () => void): boolean {
    const { socket, baseUrl }: { readonly socket: Connection; readonly baseUrl?: string } = request
    terminal.note(socket.server, baseUrl)
    const visit = visitOf(request, path)
    if (visit !== undefined) {
      void serve(() => page.answer(visit), request, response)
      return true
    }
    if (next !== undefined) next()
    else if (isOnlyListener(this)) {
      void serve(async () => elsewhere(request.url, path), request, response)
      return true
    }
    return false
  }

  async function answer(request: Request, connection: Connection = {}): Promise<Response> {
    terminal.note(connection.server)
    const { pathname, search } = new URL(request.url)
    const headers = Object.fromEntries(request.headers)
    const visit = visitOf({ url: pathname + search, method: request.method, headers, socket: connection }, path)
    return visit === undefined ? elsewhere(pathname, path) : page.answer(visit)
  }

  return Object.assign(handle, { fetch: answer, addressOn }) as Dashboard
}

/** The dashboard of one mesh: its viewers, its metrics and its buttons. */
class DashboardHandler {
  readonly #mesh: Mesh
  /** Returns undefined if the visitor may see the dashboard. */
  readonly #answerUnauthenticated: (visit: Visit) => Promise<Response | undefined>
  readonly #journal: Journal
  readonly #sampler: Sampler
  readonly #viewers: Viewers
  readonly #actions: Actions

  constructor(mesh: Mesh, lock: TokenGuard, { authorize, actions = {} }: DashboardOptions) {
    this.#mesh = mesh
    this.#answerUnauthenticated =
      authorize === undefined ? visit => lock.answer(visit) : visit => refusalOf(visit, authorize)
    this.#viewers = new Viewers(isWatched => (isWatched ? this.#sampler.start() : this.#sampler.stop()))
    this.#journal = new Journal(mesh, line => this.#viewers.send('line', line))
    this.#sampler = new Sampler(
      mesh,
      this.#journal,
      sample => this.#viewers.send('sample', sample),
      () => this.#viewers.close()
    )
    this.#actions = new Actions(actions, this.#journal, states => this.#viewers.send('actions', states))
  }

  async answer(visit: Visit): Promise<Response> {
    const answer = await this.#answerUnauthenticated(visit)
    if (answer !== undefined) return answer
    try {
      return visit.name === 'actions' ? await this.#act(visit) : await this.#show(visit)
    } catch (error) {
      // An error of the mesh is expected, for example after this member has left. Anything else is a bug.
      if (isMeshError(error)) return text(503, error.message)
      throw error
    }
  }

  async #show(visit: Visit): Promise<Response> {
    const { name, method, url, query, isServing } = visit
    if (method !== 'GET' && method !== 'HEAD') return text(405, 'Only GET is possible here.', { allow: 'GET, HEAD' })
    if (name === undefined)
      return redirect(
        `${url
          .replace(/[?#].*/, '')
          .split('/')
          .at(-1)}/`
      )
    // Another site could otherwise use up the limited number of viewers, by loading this URL as an image.
    if (name === 'events' && isFromElsewhere(visit))
      return text(403, 'Only the dashboard itself may follow the events.')
    if (name === 'events' && this.#mesh.state === 'left') return text(503, 'This member has left the mesh.')
    if (name === 'events') return this.#viewers.open(this.#greeting(), isServing)
    if (name === 'stats') return json(await this.#sampler.current())
    if (name !== 'explain') return pageFile(name)
    const cache = query.get('cache')
    const key = query.get('key')
    if (!cache) return text(400, 'Expected a cache and a key. Write explain?cache=products&key=lamp')
    const caches = (await this.#sampler.current()).caches.map(({ name }) => name)
    if (caches.includes(cache))
      return json(await (key ? explainKey(this.#mesh, cache, key) : exampleOf(this.#mesh, cache)))
    return text(404, `No member has a cache '${cache.slice(0, 100)}'. There are: ${caches.join(', ') || 'none'}.`)
  }

  /** Runs a button. The request completes with it, so that a script can wait for the result. */
  async #act(visit: Visit): Promise<Response> {
    if (visit.method !== 'POST') return text(405, 'An action needs POST.', { allow: 'POST' })
    if (!isSameOrigin(visit)) {
      return text(
        403,
        'Only the dashboard itself may start an action. A script sends the header Origin with this address.'
      )
    }
    return this.#actions.run(visit.query.get('run') ?? '')
  }

  /** The events that bring a new viewer up to date. */
  #greeting(): readonly (readonly [event: string, data: unknown])[] {
    const { lastSample } = this.#sampler
    return [
      ['actions', this.#actions.states()],
      ...this.#journal.lines.map(line => ['line', line] as const),
      ...(lastSample === undefined ? [] : [['sample', lastSample] as const])
    ]
  }
}

async function explainKey(mesh: Mesh, cache: string, typed: string): Promise<KeyReport> {
  const explanation = await mesh.cache<unknown, Key>(cache).explain(keyOf(typed), { timeout: '2s' })
  const names = new Map(mesh.members.map(member => [member.id, member.name]))
  return keyReportOf(explanation, names, Date.now())
}

/**
 * Returns some key that has a value, to show the user how the keys of this cache look. `example` is null if the cache
 * is empty. It is missing if the mesh did not answer, and the page then retries.
 */
async function exampleOf(mesh: Mesh, cache: string): Promise<{ example?: Key | null }> {
  try {
    for await (const example of mesh.cache<unknown, Key>(cache).keys({ timeout: '2s' })) return { example }
    return { example: null }
  } catch (error) {
    if (isMeshError(error)) return {}
    throw error
  }
}

/** True if the server has no other request listener, so that an unhandled request would hang. */
function isOnlyListener(server: unknown): boolean {
  return server instanceof EventEmitter && server.listenerCount('request') === 1
}

/** The response to a request outside of the dashboard's path, if no other handler can take it. */
function elsewhere(url: string | undefined, path: string): Response {
  return url === '/' ? redirect(`${path}/`) : text(404, `The dashboard of the mesh is at ${path}/`)
}

/** Returns the path without a slash at its end. */
function checkedPath(options: DashboardOptions): string {
  const { path = '/cachemesh', authorize, actions = {} } = options
  const unknown = Object.keys(options).find(name => !OPTIONS.includes(name))
  if (unknown !== undefined) refuse(`one of the options ${OPTIONS.join(', ')}`, `'${unknown}'`)
  if (typeof path !== 'string' || !/^\/[^?#]*$/.test(path)) refuse("path to begin with '/'", `'${path}'`)
  if (authorize !== undefined && typeof authorize !== 'function') refuse('authorize to be a function', typeof authorize)
  for (const [label, action] of Object.entries(actions)) {
    if (typeof action !== 'function') refuse(`the action '${label}' to be a function`, typeof action)
  }
  return path.replace(/\/+$/, '')
}

function refuse(expected: string, got: string): never {
  const example = "dashboard(mesh, { path: '/cachemesh', authorize: request => isAdmin(request) })"
  throw new MeshError('ERR_MESH_OPTION', `Expected ${expected}, got ${got}. Write ${example}.`)
}
