import { once } from 'node:events'
import { connect } from 'node:net'
import { expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'
import { Turns } from '../../../lib/integrations/server/turns.ts'

it('a closing server passes on the messages that wait', async () => {
  const mesh = await createMesh({ name: 'channels-close', listen: false, log: false })
  onTestFinished(async () => void (await mesh.leave()))
  const password = 'p'.repeat(16)
  const server = await serveRedis(mesh, { port: 0, password })
  const socket = connect(Number(server.address.split(':')[1]), '127.0.0.1')
  let text = ''
  socket.on('data', piece => {
    text += piece
  })
  socket.write(`AUTH ${password}\r\nSUBSCRIBE news\r\n`)
  while (!text.includes('news')) await once(socket, 'data')
  // Each message gets a turn of its own.
  vi.spyOn(Turns.prototype, 'shouldYield', 'get').mockReturnValue(true)
  for (let i = 0; i < 50; i++) mesh.topic('redis').publish([Buffer.from('news'), Buffer.from('hello')])
  await once(socket, 'data')
  await Promise.all([server.close(), once(socket, 'close')])
  expect(text.match(/hello/g)).toHaveLength(50)
})
