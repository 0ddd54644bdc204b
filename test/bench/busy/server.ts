/**
 * The program of a pod: an HTTP server with a cache in front of the database.
 *
 *     GET  /page?ids=1,2,3,4,5&user=7   reads three products one after the other and the others at once, and renders
 *     GET  /uncached                    only renders
 *     GET  /health                      does nothing
 *     POST /product?id=1                updates the row, and then deletes its key
 */
import { pbkdf2Sync } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { type Product, product } from '../workload.ts'
import { DatabaseClient } from './database.ts'
import { openStores, type StoresPlan } from './stores.ts'

export interface ServerPlan {
  readonly stores: StoresPlan
  readonly databasePort: number
  readonly keys: number
  readonly sessions: number
  readonly renderMs: number
}

export type Order =
  { readonly do: 'fill' | 'readAll' | 'countDataMembers' | 'stop' } | { readonly do: 'render'; readonly ms: number }

const SERIAL_READS = 3
const BATCH_KEYS = 250
/** About 0.1 ms of work that is native code, and so takes as long in a new process as in an old one. */
const HASH_ITERATIONS = 400

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())

const plan = JSON.parse(process.argv[2] as string) as ServerPlan
let { renderMs } = plan
const database = new DatabaseClient(plan.databasePort)
const { products, sessions, countDataMembers, leave } = await openStores(plan.stores, load)

const server = createServer({ keepAliveTimeout: 0 }, (request, response) => {
  respond(new URL(request.url as string, 'http://shop')).then(
    body => response.end(JSON.stringify(body ?? null)),
    error => response.writeHead(500).end(String(error))
  )
})
await once(server.listen(0, '127.0.0.1'), 'listening')
process.on('message', async (order: Order) => {
  process.send?.({ result: await perform(order) })
})
process.send?.((server.address() as AddressInfo).port)

// ── requests ──

async function respond({ pathname, searchParams }: URL): Promise<unknown> {
  switch (pathname) {
    case '/page':
      return readPage((searchParams.get('ids') as string).split(','), searchParams.get('user'))
    case '/product':
      return writeProduct(searchParams.get('id') as string)
    case '/uncached':
      return render()
    default:
      return 'ok'
  }
}

/** Returns the version of each product. */
async function readPage(ids: readonly string[], user: string | null): Promise<unknown> {
  if (user !== null && (await sessions.get(user)) === undefined) throw new Error(`The session of ${user} is lost.`)
  const shown: (Product | undefined)[] = []
  for (const id of ids.slice(0, SERIAL_READS)) shown.push(await products.get(id))
  shown.push(...(await products.getMany(ids.slice(SERIAL_READS))))
  render()
  if (user !== null) await sessions.touch(user)
  return shown.map(each => (each as Product).version)
}

async function writeProduct(id: string): Promise<number> {
  const version = await database.query('update', id)
  await products.delete(id)
  return version
}

async function load(id: string): Promise<Product> {
  return product(Number(id), await database.query('select', id))
}

/** Takes CPU time. A loop that watches the clock would also make progress while the pod is throttled. */
function render(): void {
  const untilMs = threadCpuMs() + renderMs
  while (threadCpuMs() < untilMs) pbkdf2Sync('page', 'salt', HASH_ITERATIONS, 32, 'sha256')
}

function threadCpuMs(): number {
  // Without this call, the kernel updates the figure only at its next tick.
  process.cpuUsage()
  return Number.parseInt(readFileSync('/proc/thread-self/schedstat', 'utf8'), 10) / 1e6
}

// ── orders of the benchmark ──

async function perform(order: Order): Promise<unknown> {
  switch (order.do) {
    case 'fill':
      return fill()
    case 'readAll':
      return inBatches(plan.keys, ids => products.getMany(ids))
    case 'countDataMembers':
      return countDataMembers()
    case 'render':
      renderMs = order.ms
      return undefined
    case 'stop':
      server.close()
      await leave()
      return undefined
  }
}

async function fill(): Promise<void> {
  const storeProduct = (id: string) => products.set(id, product(Number(id), 0))
  const storeSession = (user: string) => sessions.set(user, { user, cart: [1, 2, 3], cookie: 'x'.repeat(150) })
  await inBatches(plan.keys, ids => Promise.all(ids.map(storeProduct)))
  await inBatches(plan.sessions, users => Promise.all(users.map(storeSession)))
}

/** Visits the ids from 0 to `count`, exclusive. */
async function inBatches(count: number, visit: (ids: string[]) => Promise<unknown>): Promise<void> {
  const ids = Array.from({ length: count }, (_, id) => `${id}`)
  for (let i = 0; i < count; i += BATCH_KEYS) await visit(ids.slice(i, i + BATCH_KEYS))
}
