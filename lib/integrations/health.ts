/**
 * `cachemesh/health`: answers the probes of an orchestrator.
 *
 *   createServer((request, response) => probes(request, response) || app(request, response))
 *
 * `/livez` fails only if the member has left, because only a new process helps then. `/readyz` fails while this process
 * should get no requests. Both answer with the reasons, and with `safeToStop`.
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { Health, Mesh } from '../index.ts'
import { checkMesh } from './shared/check-mesh.ts'

export interface HealthOptions {
  /** The path of the liveness probe. Default '/livez'. */
  readonly livePath?: string
  /** The path of the readiness probe. Default '/readyz'. */
  readonly readyPath?: string
}

/**
 * Creates a request handler that answers liveness and readiness probes with status 200 or 503, and with `mesh.health()`
 * as JSON.
 *
 * @returns A handler `(request, response, next?) => boolean` for `node:http`, Express and similar frameworks. For any
 *   other path, it calls `next` and returns false.
 * @example
 * import { healthHandler } from 'cachemesh/health'
 *
 * app.use(healthHandler(mesh))
 */
export function healthHandler(mesh: Mesh, { livePath = '/livez', readyPath = '/readyz' }: HealthOptions = {}) {
  checkMesh(mesh)
  const verdictOf: ReadonlyMap<string, keyof Health> = new Map([
    [livePath, 'live'],
    [readyPath, 'ready']
  ])
  return (request: IncomingMessage, response: ServerResponse, next?: () => void): boolean => {
    const verdict = verdictOf.get(request.url?.split('?')[0] ?? '')
    if (verdict === undefined) {
      next?.()
      return false
    }
    const health = mesh.health()
    response.writeHead(health[verdict].ok ? 200 : 503, {
      'content-type': 'application/json',
      'cache-control': 'no-store'
    })
    response.end(`${JSON.stringify(health, undefined, 2)}\n`)
    return true
  }
}
