// Sends a script to the Redis server, and counts the threads that have been started before and after it.
import { once } from 'node:events'
import { createRequire } from 'node:module'
import { connect } from 'node:net'

const load = process.argv[2] === 'require' ? createRequire(import.meta.url) : name => import(name)
const { createMesh } = await load('cachemesh')
const { serveRedis } = await load('cachemesh/redis')

let started = 0
process.on('worker', () => started++)

const mesh = await createMesh({ name: 'lua', listen: false, log: false })
const server = await serveRedis(mesh, { path: `lua-${process.pid}.sock` })
const socket = connect(server.address)

async function ask(...words) {
  socket.write(`*${words.length}\r\n${words.map(word => `$${word.length}\r\n${word}\r\n`).join('')}`)
  return String(await once(socket, 'data')).trim()
}

await ask('SET', 'product', 'lamp')
const before = started
const script = "return { ok = string.format('%s %.2f', redis.call('GET', KEYS[1]):upper(), 1 / 2) }"
const reply = await ask('EVAL', script, '1', 'product')
console.log(JSON.stringify({ reply, threads: [before, started] }))

socket.end()
await server.close()
await mesh.leave()
