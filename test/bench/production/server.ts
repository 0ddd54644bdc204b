/**
 * One process of the application: an HTTP server with a cache in front of PostgreSQL. With cachemesh, it starts and
 * stops as `lib/docs/operations/kubernetes.md` recommends.
 *
 *     GET  /page?ids=1,2,3,4,5   reads the first three products one after the other, and then the others at once
 *     POST /product?id=1         updates the row, and then deletes its key
 */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Mesh } from 'cachemesh'
import pg from 'pg'
import { type AppCache, bentocache, ioredis, meshCache, type RedisAddress } from '../app/caches.ts'
import { type Product, parsed, product } from '../workload.ts'

export interface MeshPlan {
  readonly name: 'cachemesh'
  readonly secret: string
  readonly host: string
  readonly listen: string
  readonly announce: string
  readonly seeds: readonly string[]
  /** The number of members that `mesh.ready` waits for. Without it, `mesh.ready` is not called. */
  readonly readyMembers: number | undefined
}

export interface ServerPlan {
  readonly cache: MeshPlan | { readonly name: 'ioredis' | 'bentocache'; readonly redis: RedisAddress }
  readonly keys: number
  readonly databasePort: number
  readonly table: string
}

export type Order =
  | { readonly do: 'readAll' | 'switchKeys' | 'takeUsage' | 'stop' }
  | { readonly do: 'fill'; readonly rows: readonly RowVersion[] }

export type RowVersion = Pick<Product, 'id' | 'version'>

/** What the process has used since the last `takeUsage`, or since its start. */
export interface Usage {
  readonly cpuUs: number
  readonly readsInProcess: number
  /** The result of each call of the loader. */
  readonly loads: readonly RowVersion[]
}

export interface Written {
  readonly version: number
  /** The time of the cache call, without the `UPDATE`. */
  readonly cacheMs: number
}

const SERIAL_READS = 3
const BATCH_KEYS = 250
const POOL_CONNECTIONS = 4

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())

const plan = JSON.parse(process.argv[2] as string) as ServerPlan
const pool = new pg.Pool({
  host: '127.0.0.1',
  port: plan.databasePort,
  user: 'postgres',
  max: POOL_CONNECTIONS,
  idleTimeoutMillis: 0
})
const loads: RowVersion[] = []
let taken = { cpuUs: 0, readsInProcess: 0 }
/** A key is the id of its product, followed by this. */
let keySuffix = ''
let mesh: Mesh | undefined
const cache = await openCache()

// Idle connections stay open while the other contenders have their turns.
const server = createServer({ keepAliveTimeout: 0 }, (request, response) => {
  respond(new URL(request.url as string, 'http://shop')).then(
    body => response.end(JSON.stringify(body)),
    error => response.writeHead(500).end(String(error))
  )
})
await once(server.listen(0, '127.0.0.1'), 'listening')
process.on('message', async (order: Order) => process.send?.((await perform(order)) ?? { done: true }))
process.send?.((server.address() as AddressInfo).port)

// ── start and stop ──

function openCache(): Promise<AppCache> {
  switch (plan.cache.name) {
    case 'cachemesh':
      return joinMesh(plan.cache)
    case 'ioredis':
      return ioredis(plan.cache.redis, load)
    case 'bentocache':
      return bentocache(plan.cache.redis, plan.keys, load)
  }
}

async function joinMesh({
  secret,
  host,
  listen,
  announce,
  seeds: addresses,
  readyMembers
}: MeshPlan): Promise<AppCache> {
  const { createMesh, seeds } = await import('cachemesh')
  const discovery = [seeds(addresses)]
  mesh = await createMesh({ name: 'shop', secret, host, listen, announce: [announce], discovery, log: false })
  const products = meshCache(mesh, load)
  if (readyMembers !== undefined) await mesh.ready({ members: readyMembers, warm: 0.9, timeout: '40s' })
  return products
}

/** The load balancer has drained this process, so no request is in flight. */
async function stop(): Promise<void> {
  await once(server.close(), 'close')
  await mesh?.leave({ timeout: '15s' })
}

// ── requests ──

async function respond({ pathname, searchParams }: URL): Promise<unknown> {
  if (pathname === '/page') return readPage((searchParams.get('ids') as string).split(','))
  return writeProduct(searchParams.get('id') as string)
}

async function readPage(ids: readonly string[]): Promise<unknown> {
  const keys = ids.map(keyOf)
  const products: (Product | undefined)[] = []
  for (const key of keys.slice(0, SERIAL_READS)) products.push(await cache.get(key))
  products.push(...(await cache.getMany(keys.slice(SERIAL_READS))))
  return products.map(each => each && { id: each.id, version: each.version, name: each.name, price: each.price })
}

async function writeProduct(id: string): Promise<Written> {
  const text = `UPDATE ${plan.table} SET version = version + 1 WHERE id = $1 RETURNING version`
  const { rows } = await pool.query({ name: 'update', text, values: [id] })
  const beganMs = performance.now()
  await cache.delete(keyOf(id))
  return { version: rows[0].version, cacheMs: performance.now() - beganMs }
}

async function load(key: string): Promise<Product> {
  const text = `SELECT id, version, body FROM ${plan.table} WHERE id = $1`
  const { rows } = await pool.query({ name: 'load', text, values: [Number.parseInt(key, 10)] })
  const { id, version, body } = rows[0]
  loads.push({ id, version })
  return { ...body, id, version }
}

function keyOf(id: string | number): string {
  return `${id}${keySuffix}`
}

// ── orders of the benchmark ──

async function perform(order: Order): Promise<unknown> {
  switch (order.do) {
    case 'fill':
      return inBatches(order.rows, rows => Promise.all(rows.map(store)))
    case 'readAll':
      return inBatches(keysByRisingPopularity(), keys => cache.getMany(keys))
    case 'switchKeys':
      return switchKeys()
    case 'takeUsage':
      return takeUsage()
    case 'stop':
      return stop()
  }
}

function store({ id, version }: RowVersion): Promise<unknown> {
  return cache.set(keyOf(id), parsed(product(id, version)))
}

/** A cache without room for all products keeps those that it has read last. */
function keysByRisingPopularity(): string[] {
  return Array.from({ length: plan.keys }, (_, i) => keyOf(plan.keys - 1 - i))
}

async function inBatches<T>(items: readonly T[], visit: (batch: T[]) => Promise<unknown>): Promise<void> {
  for (let i = 0; i < items.length; i += BATCH_KEYS) await visit(items.slice(i, i + BATCH_KEYS))
}

/** Unlike a `clear`, this is the same for all contenders, and leaves them no work to do in the background. */
function switchKeys(): void {
  keySuffix += '+'
  // These loads do not show what is cached under the new keys.
  loads.length = 0
}

function takeUsage(): Usage {
  const { user, system } = process.cpuUsage()
  const before = taken
  taken = { cpuUs: user + system, readsInProcess: cache.readsInProcess() }
  return {
    cpuUs: taken.cpuUs - before.cpuUs,
    readsInProcess: taken.readsInProcess - before.readsInProcess,
    loads: loads.splice(0)
  }
}
