/**
 * One process of the shop. **Read this file first**: it shows how an application uses cachemesh. `main.ts` starts five
 * of these processes. They find each other by the name of the mesh, and share one cache.
 */
import { createServer, type IncomingMessage } from 'node:http'
import { createMesh, isMeshError } from 'cachemesh'
import { followPostgres } from 'cachemesh/postgres'
import { POPULAR, type Product, type ProductPage } from './catalogue.ts'
import { announce } from './child.ts'
import { cutOff } from './network.ts'
import { Client, hasPostgres } from './postgres.ts'
import { witnessAt } from './witness.ts'

const [meshName = '', databaseUrl = '', folder = '', witnessUrl] = process.argv.slice(2)

// An application needs no such line. It lets the demo split the network.
process.on('message', ports => cutOff(ports as number[]))

// With `persist`, the values come back from the disk after all processes have exited. With a `witness`, only one side
// of a split network serves.
const mesh = await createMesh({ name: meshName, persist: folder, witness: witnessAt(witnessUrl) })
const products = mesh.cache('products', {
  ttl: '10m',
  // Once a second, a cached product is compared with the database. A wrong one causes a warning.
  verify: true,
  // A missing product is loaded once, however many processes and readers ask for it.
  load: (id: string, { signal }) => query<Product | null>(`/products/${id}`, { signal })
})
// This process takes no visitors before it has its values.
await mesh.ready({ warm: 1 })
// PostgreSQL tells the mesh of each changed row, from any program. An application uses the `Client` of `pg`.
if (await hasPostgres(databaseUrl)) {
  await followPostgres(mesh, { connect: () => new Client(databaseUrl), tables: { products } })
}
// The first visitors need not wait for popular products. Another process may have loaded them already.
await products.warm(POPULAR)

/** The page takes 13 products from the cache: its own, and 12 bestsellers of the same kind. */
async function productPage(id: string): Promise<ProductPage | undefined> {
  const product = await products.get(id)
  if (product === null) return undefined
  return { product, bestsellers: await products.getMany(product.bestsellers) }
}

async function changePrice(id: string, priceCents: string): Promise<object> {
  await query(`/products/${id}?priceCents=${priceCents}`, { method: 'PUT' }) // 1. change the row
  await products.invalidate(id) // 2. drop the old value at once, in all processes
  return { id, priceCents }
}

async function query<Row>(path: string, options: RequestInit): Promise<Row> {
  const response = await fetch(databaseUrl + path, options)
  if (!response.ok) throw new Error(`the database answered ${path} with status ${response.status}`)
  return (await response.json()) as Row
}

/** Reads a product for many readers at the same moment. Returns how many of them got it. */
async function readForMany(id: string, readers: number): Promise<number> {
  const reads = await Promise.allSettled(Array.from({ length: readers }, () => products.get(id)))
  return reads.filter(({ status }) => status === 'fulfilled').length
}

async function answer({ method, url = '' }: IncomingMessage): Promise<unknown> {
  if (url === '/quorum') return mesh.hasQuorum
  const [, id, option, value = ''] = /^\/products\/(\d+)(?:\?(priceCents|readers)=(\d{1,6}))?$/.exec(url) ?? []
  if (id === undefined) return undefined
  if (option === 'readers') return readForMany(id, Number(value))
  return method === 'PUT' && option === 'priceCents' ? changePrice(id, value) : productPage(id)
}

const server = createServer((request, response) => {
  answer(request).then(
    page => response.writeHead(page === undefined ? 404 : 200).end(JSON.stringify(page)),
    // The mesh could not do it in time, and says why. So the load balancer may try again.
    (error: Error) => response.writeHead(isMeshError(error) ? 503 : 500).end(error.message)
  )
})
announce(server)
