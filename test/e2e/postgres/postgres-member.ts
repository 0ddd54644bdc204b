/** A member that caches rows of PostgreSQL, for `postgres-history.ts`. It takes its commands over IPC. */
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { createMesh, isMeshError, LoadError, type LoadingCache, type Mesh, PartialError } from '../../../lib/index.ts'
import { type Following, followPostgres } from '../../../lib/integrations/postgres.ts'
import { obey } from '../answers.ts'

/** The value of a row, or null if there is none. */
export type Rows = Readonly<Record<string, number | null>>

const TRIES_MAX = 1_000

let products: LoadingCache<number | null>
let mesh: Mesh
let following: Following
let clears = 0
let isReading = false

const commands = {
  /** Joins the mesh, and waits until it has so many members. */
  async start(url: string, members: number): Promise<void> {
    const pool = new pg.Pool({ connectionString: url, max: 4 })
    // A restart of the server closes its idle connections.
    pool.on('error', () => {})
    mesh = await createMesh({ name: 'shop' })
    products = mesh.cache('products', {
      ttl: 'forever',
      negativeTtl: '1d',
      load: async (id: string) => {
        const { rows } = await pool.query('SELECT price FROM products WHERE id = $1', [id])
        return rows[0]?.price ?? null
      },
      loadMany: async (ids: readonly string[]) => {
        const { rows } = await pool.query('SELECT id, price FROM products WHERE id = ANY ($1)', [ids])
        const prices = new Map(rows.map(({ id, price }) => [String(id), price as number]))
        return ids.map(id => prices.get(id) ?? null)
      }
    })
    products.on('invalidate', event => {
      if ('clear' in event) clears++
    })
    const connect = () => new pg.Client({ connectionString: url, application_name: `reader ${process.pid}` })
    following = await followPostgres(mesh, { connect, tables: { products } })
    await mesh.ready({ members, timeout: '60s' })
  },
  async prices(ids: readonly string[]): Promise<Rows> {
    const prices = await readAll(ids)
    return Object.fromEntries(ids.map((id, i) => [id, prices[i] as number | null]))
  },
  /** Reads random rows until it is called with an empty list. The database may be away meanwhile. */
  async keepReading(ids: readonly string[]): Promise<void> {
    isReading = ids.length > 0
    void (async () => {
      while (isReading) {
        const some = Array.from({ length: 20 }, () => ids[Math.floor(Math.random() * ids.length)] as string)
        await Promise.allSettled(some.map(id => products.get(id)))
        await sleep(10)
      }
    })()
  },
  /** Resolves when this process answers with the price. Returns the time by the clock of the machine. */
  async until(id: string, price: number): Promise<number> {
    while ((await products.get(id)) !== price) await sleep(1)
    return performance.timeOrigin + performance.now()
  },
  /** Reads a price after all committed changes are invalidated. */
  async priceWhenCaughtUp(id: string): Promise<number | null> {
    await following.caughtUp({ timeout: '60s' })
    return products.get(id)
  },
  async lagMs(): Promise<number> {
    return following.lagMs
  },
  /** How often the whole cache was cleared while this process ran. */
  async clears(): Promise<number> {
    return clears
  }
}

/** After a crash of the server, a key whose load has failed is not loaded again at once. */
async function readAll(ids: readonly string[]): Promise<readonly (number | null)[]> {
  for (let tries = 1; ; tries++) {
    try {
      return await products.getMany(ids)
    } catch (error) {
      const failures = error instanceof PartialError ? [...error.errors.values()] : [error]
      if (tries === TRIES_MAX || !failures.every(isOfDatabase)) throw failures[0]
      await sleep(100)
    }
  }
}

function isOfDatabase(failure: unknown): boolean {
  return failure instanceof LoadError || (isMeshError(failure) && failure.code === 'ERR_MESH_BACKOFF')
}

export type PostgresCommands = typeof commands

obey(commands)
