// A Socket.IO server whose clients ask it to use its adapter. Without the path of a Redis server, it embeds a member.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Server } from 'socket.io'

const [adapterName, redisPath] = process.argv.slice(2)
const ACK_MS_MAX = 60_000

const mesh = redisPath === undefined ? await (await import('cachemesh')).createMesh({ name: 'chat' }) : undefined
let redisServer
const redisClients = []

async function connectToRedis() {
  const { Redis } = await import('ioredis')
  const path = redisPath ?? join(tmpdir(), `${process.pid}.sock`)
  if (mesh !== undefined) redisServer ??= await (await import('cachemesh/redis')).serveRedis(mesh, { path })
  redisClients.push(new Redis(path))
  return redisClients.at(-1)
}

const adapters = {
  'cachemesh/socket.io': ({ createAdapter }) => createAdapter(mesh),
  '@socket.io/redis-adapter': async ({ createAdapter }) =>
    createAdapter(await connectToRedis(), await connectToRedis()),
  '@socket.io/redis-streams-adapter': async ({ createAdapter }) => createAdapter(await connectToRedis())
}

const http = createServer()
const io = new Server(http, { adapter: await adapters[adapterName](await import(adapterName)) })

io.on('who', answer => answer(process.pid))
io.on('connection', socket => {
  socket.data.pid = process.pid
  const calls = {
    count: () => io.sockets.adapter.serverCount(),
    emit: (...args) => io.emit(...args),
    emitTo: (room, ...args) => io.to(room).emit(...args),
    join: (id, room) => io.in(id).socketsJoin(room),
    sockets: async room => (await io.in(room).timeout(ACK_MS_MAX).fetchSockets()).map(({ data }) => data.pid),
    acks: payload => io.timeout(ACK_MS_MAX).emitWithAck('ask', payload),
    servers: () => io.serverSideEmitWithAck('who')
  }
  socket.on('call', async (name, args, answer) => {
    try {
      answer({ value: await calls[name](...args) })
    } catch (error) {
      answer({ error: error.message })
    }
  })
})

process.once('SIGTERM', async () => {
  await io.close()
  for (const client of redisClients) await client.quit()
  await redisServer?.close()
  await mesh?.leave()
  process.exit()
})
// The test was aborted, and no process may outlive it.
process.once('disconnect', () => process.exit(1))

await once(http.listen(0, '127.0.0.1'), 'listening')
process.send(http.address().port)
