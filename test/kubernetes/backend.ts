/**
 * Runs in a pod of its own. It creates the database of the stories, and relays the connections to it, so that a story can
 * cause an outage without access to the server. It also holds the delay with which new pods start.
 */
import { createServer as createHttpServer } from 'node:http'
import { connect, createServer, type Socket } from 'node:net'
import { pipeline } from 'node:stream'
import pg from 'pg'

const { SERVER_URL = '', DATABASE = '', KEYS } = process.env
const server = new URL(SERVER_URL)

async function run(url: URL, ...statements: string[]): Promise<void> {
  const client = new pg.Client(url.href)
  await client.connect()
  for (const statement of statements) await client.query(statement)
  await client.end()
}

await run(server, `DROP DATABASE IF EXISTS ${DATABASE} WITH (FORCE)`, `CREATE DATABASE ${DATABASE}`)
await run(
  new URL(`/${DATABASE}`, server),
  'CREATE TABLE products (id text PRIMARY KEY, version integer NOT NULL DEFAULT 0)',
  `INSERT INTO products (id) SELECT generate_series(0, ${KEYS})`
)

const sockets = new Set<Socket>()
let isDatabaseUp = true
let bootDelayMs = '0'

createServer(socket => {
  if (!isDatabaseUp) return void socket.destroy()
  sockets.add(socket)
  pipeline(socket, connect(Number(server.port || 5432), server.hostname), socket, () => sockets.delete(socket))
}).listen(5432)

createHttpServer(({ url = '' }, response) => {
  const [, setting, value] = url.split('/')
  if (setting === 'database') isDatabaseUp = value === 'up'
  if (setting === 'boot-delay' && value !== undefined) bootDelayMs = value
  if (!isDatabaseUp) for (const socket of sockets) socket.destroy()
  response.end(bootDelayMs)
}).listen(8080)
