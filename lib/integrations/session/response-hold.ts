/**
 * Holds an HTTP response back until its session is saved.
 *
 * `express-session` sends the headers and all but the last byte of a response while it saves. A browser follows a
 * redirect as soon as it has the headers. Its next request would read the old session, and might save it over a login.
 * `@fastify/session` sends nothing before the save, and its sessions have no `req`.
 */
import type { ServerResponse } from 'node:http'
import { within } from '../shared/waiting.ts'

/** Longer than a save waits for a failover. If the store hangs, the response then goes on as it does without the mesh. */
const HOLD_MS_MAX = 10_000

export function holdResponse(session: object, saving: Promise<unknown>): Promise<unknown> {
  const response = (session as { readonly req?: { readonly res?: ServerResponse } }).req?.res
  if (typeof response?.cork !== 'function' || response.writableEnded || isStreaming(response)) return saving
  response.cork()
  // `end` has uncorked the response, and the socket may belong to the next one by then.
  const release = () => response.writableEnded || response.uncork()
  within(HOLD_MS_MAX, saving).then(release, release)
  return saving
}

/** `writeHead` sets `headersSent` although it sends nothing, so a redirect never counts as a stream. */
function isStreaming({ headersSent, statusCode }: ServerResponse): boolean {
  return headersSent && (statusCode < 300 || statusCode > 399)
}
