/**
 * One process of a Dutch auction: prices fall until somebody buys. This file is the whole application, and any number of
 * processes can run it. They share their cache, sessions, rate limit, Socket.IO events and cron job through the mesh.
 *
 * `npm run example` starts three of them. README.md walks through the code.
 */
import { createServer } from 'node:http'
import { createMesh } from 'cachemesh'
import { createLocks } from 'cachemesh/lock'
import { followPostgres, postgresWitness } from 'cachemesh/postgres'
import { expressStore } from 'cachemesh/rate-limit'
import { sessionStore } from 'cachemesh/session'
import { createAdapter } from 'cachemesh/socket.io'
import connectPg from 'connect-pg-simple'
import express, { type RequestHandler } from 'express'
import { rateLimit } from 'express-rate-limit'
import session from 'express-session'
import type { Pool } from 'pg'
import { Server } from 'socket.io'
import { announce } from '../child.ts'
import { Client } from '../postgres.ts'
import { every } from './schedule.ts'

declare module 'express-session' {
  interface SessionData {
    buyer: string
  }
}

interface Product {
  readonly id: string
  readonly name: string
  readonly priceCents: number
}

const ON_SALE = ['1', '2', '3', '4', '5']
const READ = 'SELECT id, name, price_cents AS "priceCents" FROM products WHERE id = $1'
const LOWER_PRICES = `UPDATE products SET price_cents = GREATEST(price_cents * 99 / 100, 100)
  WHERE id = ANY(string_to_array($1, ','))`
/** The buyer pays the current price, and the next item of the product starts higher. */
const SELL = `UPDATE products SET price_cents = price_cents + 5000 WHERE id = $1
  RETURNING id, name, price_cents - 5000 AS "priceCents"`

const { MESH_NAME, DATABASE_URL, SESSION_SECRET } = process.env
if (!MESH_NAME || !DATABASE_URL || !SESSION_SECRET) {
  throw new Error('Expected the variables MESH_NAME, DATABASE_URL and SESSION_SECRET. `npm run example` sets them.')
}

const mesh = await createMesh({
  name: MESH_NAME,
  witness: postgresWitness({ connect: () => new Client(DATABASE_URL) })
})
const app = express()
const server = createServer(app)

// The cache

const database = new Client(DATABASE_URL)
const products = mesh.cache('products', {
  ttl: '1d',
  load: async (id: string) => {
    const { rows } = await database.query(READ, [id])
    return { ...(rows[0] as Product), loadedBy: process.pid }
  }
})
const following = await followPostgres(mesh, {
  connect: () => new Client(DATABASE_URL),
  tables: { products }
})

// Socket.IO

const io = new Server(server, { adapter: createAdapter(mesh), transports: ['websocket'] })

/** Tells all browsers to fetch the prices, once the old ones are invalidated. */
async function publishPrices(): Promise<void> {
  await following.caughtUp()
  io.emit('prices')
}

// Sessions

const PgStore = connectPg(session)
const store = new PgStore({ pool: database as unknown as Pool })

app.use(
  session({
    store: sessionStore(mesh, session.Store, { store }),
    secret: SESSION_SECRET,
    resave: false,
    saveUninitialized: false,
    cookie: { maxAge: 24 * 60 * 60 * 1_000, sameSite: 'strict' }
  })
)

const requireLogin: RequestHandler = (req, res, next) => {
  if (req.session.buyer === undefined) res.status(401).json({ error: 'Log in first.' })
  else next()
}

// The rate limit

const limitPurchases = rateLimit({
  store: expressStore(mesh, 'purchases', { localFallback: false }),
  limit: 5,
  windowMs: 60_000,
  keyGenerator: req => req.session.buyer as string,
  message: { error: 'You can buy five items a minute.' }
})

// The routes

app.get('/', (_, res) => res.sendFile('page.html', { root: import.meta.dirname }))

app.get('/auction', async (req, res) => {
  res.json({ products: await products.getMany(ON_SALE), buyer: req.session.buyer, servedBy: process.pid })
})

// A real login checks a password, and calls `req.session.regenerate`.
app.post('/login', express.json(), (req, res) => {
  const name: unknown = req.body?.name
  if (typeof name !== 'string' || !/^[\p{L}\d ]{1,30}$/u.test(name)) {
    res.status(400).json({ error: 'Expected a name of 1 to 30 letters, digits and spaces.' })
    return
  }
  req.session.buyer = name
  res.json({ buyer: name })
})

app.post('/buy/:id', requireLogin, limitPurchases, async (req, res) => {
  const id = ON_SALE.find(id => id === req.params.id)
  if (id === undefined) {
    res.status(404).json({ error: 'This product is not on sale.' })
    return
  }
  const { rows } = await database.query(SELL, [id])
  const sale = { ...(rows[0] as Product), buyer: req.session.buyer }
  io.emit('sold', sale)
  await publishPrices()
  res.json(sale)
})

// The cron job

const locks = createLocks(mesh)
const schedule = every(2_000, tick =>
  locks.once(`lower-prices:${tick}`, async () => {
    console.log(`Process ${process.pid} lowers the prices for ${tick}`)
    await database.query(LOWER_PRICES, [ON_SALE.join()])
    await publishPrices()
  })
)

// Start and shutdown

process.once('SIGTERM', async () => {
  await schedule.stop()
  await io.close() // closes the HTTP server too
  await mesh.leave() // hands values, counts and ticks to the others
  process.exit()
})

await mesh.ready({ warm: 0.9, timeout: '30s' }).catch(error => console.warn(error.message))
announce(server) // listens, and tells the load balancer the port
