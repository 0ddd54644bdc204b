/** A server says why it has cut a client off. */
import { once } from 'node:events'
import { connect, Server } from 'node:net'
import { expect, it, onTestFinished, vi } from 'vitest'
import type { Mesh } from '../../../lib/index.ts'
import { MemcachedConversation } from '../../../lib/integrations/memcached/conversation.ts'
import { Backlog, type Reader } from '../../../lib/integrations/server/backlog.ts'
import { Connection } from '../../../lib/integrations/server/connection.ts'
import { startServer } from '../../../lib/integrations/server/listen.ts'
import { cluster } from '../../../lib/testing.ts'

type Trouble = (client: Reader, backlog: Backlog) => void

/** Each client of this server causes the trouble. */
async function serverWith(trouble: Trouble = () => {}) {
  const mesh = cluster(1, { seed: 1, options: () => ({ log: false }) }).meshes[0] as Mesh
  const warnings: string[] = []
  mesh.on('warning', ({ code, message }) => warnings.push(`${code} ${message}`))
  const listen = vi.spyOn(Server.prototype, 'listen')
  const backlog = new Backlog()
  const started = await startServer(mesh, { port: 0 }, socket => {
    const client = new Connection(socket, new MemcachedConversation({} as never), backlog)
    setImmediate(() => trouble(client, backlog))
    return client
  })
  const server = listen.mock.contexts[0] as Server
  listen.mockRestore()
  onTestFinished(started.close)
  const visit = () => once(connect(Number(started.address.split(':')[1]), '127.0.0.1').resume(), 'close')
  return { warnings, server, visit }
}

it.each<[string, Trouble]>([
  ['waiting arguments', (client, backlog) => backlog.setHeldBytes(client, 2 ** 30)],
  ['unread replies', client => client.cutOff('replies')],
  ['unread messages', client => client.cutOff('messages')]
])('names a client with too many %s once, although it comes again', async (reason, trouble) => {
  const { warnings, visit } = await serverWith(trouble)
  await visit()
  await visit()
  expect(warnings).toEqual([expect.stringMatching(`^CACHEMESH_SERVER .*${reason}.*127.0.0.1`)])
})

it('warns if it refuses a client, because too many are connected', async () => {
  const { warnings, server, visit } = await serverWith()
  server.maxConnections = 1
  await Promise.race([visit(), visit()])
  expect(warnings).toEqual([expect.stringContaining('too many clients')])
})

it('goes on and warns once if the system cannot accept clients', async () => {
  const { warnings, server } = await serverWith()
  for (const code of ['ENOMEM', 'EMFILE']) server.emit('error', new Error(`accept ${code}`))
  expect(warnings).toEqual([expect.stringContaining('accept ENOMEM')])
})
