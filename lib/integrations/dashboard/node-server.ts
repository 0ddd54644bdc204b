/** Sends web-standard answers through a server of Node. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { pipeline, Readable } from 'node:stream'
import type { ReadableStream as NodeReadableStream } from 'node:stream/web'

/** Sends the answer. If none can be made, the visitor and the log are told. */
export async function serve(
  answer: () => Promise<Response>,
  request: IncomingMessage,
  response: ServerResponse
): Promise<void> {
  try {
    send(await answer(), request, response)
  } catch (error) {
    process.emitWarning(error instanceof Error ? error : String(error))
    if (response.headersSent) response.destroy()
    else response.writeHead(500).end('The dashboard has failed. The log of the process says why.\n')
  }
}

function send({ status, headers, body }: Response, request: IncomingMessage, response: ServerResponse): void {
  if (response.headersSent) {
    throw new Error(
      'Another handler has answered a request for the dashboard. Mount the dashboard before it, or let it skip this path.'
    )
  }
  for (const [name, value] of headers) response.setHeader(name, value)
  // A closing server waits for connections that could be used again.
  if (request.httpVersionMajor === 1 && isEndless(headers)) response.setHeader('connection', 'close')
  response.writeHead(status)
  // In Node 24, `pipeline` throws if the visitor has disconnected already, and nobody handles later errors of the body.
  // With HTTP/2, only the socket tells that.
  if (body === null || request.method === 'HEAD' || response.destroyed || request.socket.destroyed) {
    void body?.cancel()
    response.end()
    return
  }
  // It fails if the viewer goes away or is too slow. Then both sides are closed, and the page connects again.
  pipeline(Readable.fromWeb(body as NodeReadableStream), response, () => {})
}

function isEndless(headers: Headers): boolean {
  return headers.get('content-type')?.startsWith('text/event-stream') === true
}
