/**
 * The database server of the demo. It counts the calls, because a cache is there to save them. Each call takes as long as
 * one over a network.
 *
 * The products are in PostgreSQL. If its package is not installed, they are in memory, so that the demo runs everywhere.
 */
import { createServer, type IncomingMessage } from 'node:http'
import { json } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { newProduct, PRODUCTS, type Product } from './catalogue.ts'
import { announce } from './child.ts'
import { startPostgres } from './pglite.ts'

const CALL_MS = 20
const READ = 'SELECT id, name, price_cents AS "priceCents", bestsellers FROM products WHERE id = $1'
const CHANGE_PRICE = 'UPDATE products SET price_cents = $2 WHERE id = $1'

const products = new Map(Array.from({ length: PRODUCTS }, (_, i) => [String(i + 1), newProduct(i + 1)]))
/** Special prices in cents, by the id of the product. This second table has no trigger, so nobody learns of its changes. */
const offers = new Map<string, number>()
const calls = new Map<string, number>()
// PostgreSQL takes some seconds to start. Meanwhile the dashboard opens, and the processes of the shop start too.
const starting = startPostgres([...products.values()])

const server = createServer((request, response) => {
  answer(request).then(
    result => response.writeHead(result === undefined ? 404 : 200).end(JSON.stringify(result)),
    (error: Error) => response.writeHead(500).end(error.message)
  )
})
announce(server)

async function answer(request: IncomingMessage): Promise<unknown> {
  const { url = '' } = request
  if (url === '/postgres') return request.method === 'PUT' ? runSql(request) : (await starting) !== undefined
  const [, table, id = '', priceCents] = /^\/(products|offers|calls)\/(\d*)(?:\?priceCents=(\d+))?$/.exec(url) ?? []
  if (table === 'offers') return offers.set(id, Number(priceCents)).size
  if (table !== 'products') return table && countCalls(id)
  await sleep(CALL_MS)
  if (priceCents === undefined) calls.set(id, (calls.get(id) ?? 0) + 1)
  else await changePrice(id, Number(priceCents))
  return read(id)
}

async function runSql(request: IncomingMessage): Promise<object | undefined> {
  const { sql, params } = (await json(request)) as { sql: string; params: string[] }
  return (await starting)?.query(sql, params)
}

async function read(id: string): Promise<Product | null> {
  const postgres = await starting
  const product = postgres === undefined ? products.get(id) : (await postgres.query<Product>(READ, [id])).rows[0]
  return product === undefined ? null : { ...product, priceCents: offers.get(id) ?? product.priceCents }
}

async function changePrice(id: string, priceCents: number): Promise<void> {
  const postgres = await starting
  const product = products.get(id)
  offers.delete(id)
  if (postgres !== undefined) await postgres.query(CHANGE_PRICE, [id, priceCents])
  else if (product !== undefined) products.set(id, { ...product, priceCents })
}

/** Returns how often a product was queried. Without an id, it returns the total for all products. */
function countCalls(id: string): number {
  return id === '' ? [...calls.values()].reduce((sum, count) => sum + count, 0) : (calls.get(id) ?? 0)
}
