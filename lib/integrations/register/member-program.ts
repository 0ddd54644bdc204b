/** The program of the thread that `member-thread.ts` starts: a member with a Redis server, until it is told to leave. */
import { once } from 'node:events'
import { workerData } from 'node:worker_threads'
import { isMeshError } from '../../index.ts'
import { WrongUsage } from '../cli/call.ts'
import { joinMesh } from '../cli/connect.ts'
import { memberOptionsOf } from '../cli/join.ts'
import { serveRedis } from '../redis.ts'
import { variableOf } from './environment.ts'
import type { Report, ThreadData } from './member-thread.ts'
import { newPassword } from './redis-variables.ts'

const { options, port, sent } = workerData as ThreadData

process.on('warning', ({ name, message, code, detail }: NodeJS.ErrnoException & { detail?: string }) =>
  report({ type: 'warning', warning: { name, message, code, detail } })
)

// Warnings are emitted at the next tick. The last report must follow them, because the process ends with it.
run().then(
  () => setImmediate(report, { type: 'left' }),
  error => setImmediate(report, { type: 'failed', message: messageOf(error) })
)

async function run(): Promise<void> {
  const settings = { options, env: process.env, nameOf: variableOf }
  const mesh = await joinMesh(settings, await memberOptionsOf(settings))
  // Not every client can read a socket file from a URL. All users can reach a port, so it needs a password.
  const password = newPassword(mesh.name)
  const server = await serveRedis(mesh, { port: 0, password })
  report({ type: 'listening', url: `redis://:${password}@${server.address}` })
  await once(port, 'message')
  // `close` waits for the clients to close their side, which the blocked main thread cannot do.
  void server.close()
  await mesh.leave()
}

function report(message: Report): void {
  port.postMessage(message)
  Atomics.add(sent, 0, 1)
  Atomics.notify(sent, 0)
}

/** Any other error is a bug, and keeps its stack. */
function messageOf(error: Error): string {
  if (error instanceof WrongUsage) return error.message
  if (isMeshError(error)) return `${error.message} (Options are environment variables here, such as CACHEMESH_LISTEN.)`
  return String(error.stack)
}
