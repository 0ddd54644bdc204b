/** A door says why it has cut a client off. */
import { once } from 'node:events'
import { connect, Server } from 'node:net'
import { expect, it, onTestFinished, vi } from 'vitest'
import { Connection } from '../../../../lib/integrations/door/connection.ts'
import { openDoor } from '../../../../lib/integrations/door/listen.ts'
import { MemcachedConversation } from '../../../../lib/integrations/memcached/conversation.ts'

/** Each client of this door holds too much. */
async function strictDoor() {
  const [warn, listen] = [vi.fn(), vi.spyOn(Server.prototype, 'listen')]
  const door = await openDoor({ warn }, { port: 0 }, (socket, backlog) => {
    const client = new Connection(socket, new MemcachedConversation({} as never), backlog)
    setImmediate(() => backlog.holds(client, 2 ** 30))
    return client
  })
  const server = listen.mock.contexts[0] as Server
  listen.mockRestore()
  onTestFinished(door.close)
  const visit = () => once(connect(Number(door.address.split(':')[1]), '127.0.0.1').resume(), 'close')
  return { warn, server, visit }
}

it('names the reason and the client once, although the client comes again', async () => {
  const { warn, visit } = await strictDoor()
  await visit()
  await visit()
  expect(warn.mock.calls).toEqual([['CACHEMESH_DOOR', expect.stringMatching(/waiting arguments.*\(127.0.0.1\)$/)]])
})

it('goes on and warns if the system cannot accept a client', async () => {
  const { warn, server } = await strictDoor()
  server.emit('error', new Error('accept ENOMEM'))
  expect(warn).toHaveBeenCalledWith('CACHEMESH_DOOR', expect.stringContaining('accept ENOMEM'))
})
