/**
 * `npm run example`: does for the auction what your platform does in production. It starts the embedded database and three
 * processes of `server.ts` behind a load balancer, and makes a rolling restart when you press Enter.
 */
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { createInterface } from 'node:readline'
import { parseArgs } from 'node:util'
import { Client, hasPostgres } from '../postgres.ts'
import { type Started, start } from '../processes.ts'
import { Balancer } from './balancer.ts'

const PROCESSES = 3
/** The table of `connect-pg-simple`, which a real application creates in a migration. */
const CREATE_SESSIONS = 'CREATE TABLE session (sid text PRIMARY KEY, sess json NOT NULL, expire timestamptz NOT NULL)'
const USAGE = 'Usage: npm run example -- --port 3000'

const balancer = new Balancer()
const servers = new Set<Started>()
let isStopping = false

// npm forwards Ctrl-C to its child, so the signal may arrive twice.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, shutDown)
await run().catch((error: Error) => {
  if (!isStopping) fail(error.message)
})

async function run(): Promise<void> {
  const port = await listen(portOption())
  console.log(`Starting PostgreSQL and ${PROCESSES} processes.`)
  const database = await start('database.js', [])
  void database.ended.then(() => {
    if (!isStopping) fail('The database has exited. Start the example again.')
  })
  if (!(await hasPostgres(database.url))) fail('The package @electric-sql/pglite is missing. Run `npm install`.')
  await new Client(database.url).query(CREATE_SESSIONS)
  const env = {
    // Two examples that run at once have different ports, and so different meshes.
    MESH_NAME: `auction-${port}`,
    DATABASE_URL: database.url,
    SESSION_SECRET: randomBytes(32).toString('base64')
  }
  await Promise.all(Array.from({ length: PROCESSES }, () => startServer(env)))
  console.log(`\nThe auction is open at http://127.0.0.1:${port}\nPress Enter to deploy, and Ctrl-C to stop.\n`)

  for await (const _ of createInterface({ input: process.stdin })) await deploy(env)
}

/** Replaces one process after the other. Each new one is ready before an old one stops. */
async function deploy(env: NodeJS.ProcessEnv): Promise<void> {
  for (const old of [...servers]) {
    await startServer(env)
    await stopServer(old)
  }
  console.log('The deploy is complete.')
}

async function startServer(env: NodeJS.ProcessEnv): Promise<void> {
  const server = await start('auction/server.js', [], env)
  servers.add(server)
  balancer.add(server.url)
  console.log(`Process ${server.child.pid} takes requests.`)
  void server.ended.then(() => {
    const { pid, signalCode, exitCode } = server.child
    console.log(`Process ${pid} has exited with ${signalCode ?? `code ${exitCode}`}.`)
    // Remove a crashed process from the load balancer. The next deploy replaces it.
    return balancer.drain(server.url)
  })
}

async function stopServer(server: Started): Promise<void> {
  await balancer.drain(server.url)
  if (!server.child.killed) server.child.kill('SIGTERM')
  await server.ended
  servers.delete(server)
}

/** The exit also ends the database, and any process that is still starting. */
async function shutDown(): Promise<void> {
  isStopping = true
  await Promise.all([...servers].map(stopServer))
  process.exit()
}

function portOption(): number {
  try {
    const { port } = parseArgs({ options: { port: { type: 'string', default: '3000' } } }).values
    if (/^\d+$/.test(port) && Number(port) <= 65_535) return Number(port)
    return fail(`Expected a port from 0 to 65535, got '${port}'.\n${USAGE}`)
  } catch (error) {
    return fail(`${(error as Error).message}\n${USAGE}`)
  }
}

async function listen(port: number): Promise<number> {
  await once(balancer.server.listen(port, '127.0.0.1'), 'listening').catch((error: NodeJS.ErrnoException) =>
    fail(`Cannot listen on port ${port} (${error.code}). Choose another one.\n${USAGE}`)
  )
  return (balancer.server.address() as AddressInfo).port
}

function fail(message: string): never {
  console.error(message)
  process.exit(1)
}
