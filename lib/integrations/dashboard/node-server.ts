/** Sends a web-standard `Response` through Node's HTTP server. */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { pipeline, Readable } from 'node:stream'
import type { ReadableStream as NodeReadableStream } from 'node:stream/web'

/** Sends the response. If `answer` throws, the visitor gets status 500 and the process emits a warning. */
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
  // A closing server waits for keep-alive connections, so an event stream must close its connection when it ends.
  if (request.httpVersionMajor === 1 && isEndless(headers)) response.setHeader('connection', 'close')
  response.writeHead(status)
  // `pipeline` throws if the visitor has already disconnected, and later errors of the body go unhandled.
  // With HTTP/2, only the socket shows the disconnect.
  if (body === null || request.method === 'HEAD' || response.destroyed || request.socket.destroyed) {
    void body?.cancel()
    response.end()
    return
  }
  // The pipeline fails if the viewer disconnects or is too slow. It then closes both sides, and the page reconnects.
  pipeline(Readable.fromWeb(body as NodeReadableStream), response, () => {})
}

function isEndless(headers: Headers): boolean {
  return headers.get('content-type')?.startsWith('text/event-stream') === true
}
