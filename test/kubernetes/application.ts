/**
 * Runs in the pods, where it takes the place of "hello" in the program of the guide. A product is a row behind a loader,
 * and a session exists only in the mesh. Each has a version, and each route returns the version that it read or wrote.
 */
import type { RequestListener } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import type { Mesh } from '../../lib/index.ts'

const TEXT = 'x'.repeat(1_000)
const LEAK_BYTES = 20e6

// Like a large framework, this may take seconds before the program reaches `createMesh`.
await sleep(Number(await (await fetch('http://backend:8080/boot-delay')).text()))

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 3, connectionTimeoutMillis: 2_000 })
pool.on('error', error => console.warn(`An idle connection to the database has failed: ${error.message}`))

async function queryVersion(sql: string, id: string): Promise<number> {
  const { rows } = await pool.query(sql, [id]).catch((cause: unknown) => {
    throw new Error('the database is down', { cause })
  })
  return rows[0].version
}

export function applicationOf(mesh: Mesh): RequestListener {
  const load = async (id: string) => {
    return { text: TEXT, version: await queryVersion('SELECT version FROM products WHERE id = $1', id) }
  }
  const products = mesh.cache('products', { ttl: '1h', load })
  const sessions = mesh.cache<{ text: string; version: number }>('sessions', { ttl: '1h' })
  const leaked: Buffer[] = []
  const routes: Record<string, (id: string, version: number) => Promise<unknown>> = {
    'read-product': async id => (await products.get(id)).version,
    'read-session': async id => (await sessions.get(id))?.version ?? -1,
    'write-session': (id, version) => sessions.set(id, { text: TEXT, version }).then(() => version),
    async 'write-product'(id) {
      const version = await queryVersion(
        'UPDATE products SET version = version + 1 WHERE id = $1 RETURNING version',
        id
      )
      await products.invalidate(id)
      return version
    },
    leak: async () => void setInterval(() => leaked.push(Buffer.alloc(LEAK_BYTES, 1)), 50)
  }
  return ({ url = '' }, response) => {
    const [, route = '', ids = '', version] = url.split('/')
    Promise.all(ids.split(',').map(id => routes[route]?.(id, Number(version)))).then(
      versions => response.end(JSON.stringify(versions)),
      (error: Error) => response.writeHead(500).end(error.message)
    )
  }
}
