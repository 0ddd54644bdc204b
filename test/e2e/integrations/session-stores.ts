/** Opens the real session store for the URL of a database. */
import { createRequire } from 'node:module'
import session, { type SessionData, type Store } from 'express-session'

export async function openStore(url: string): Promise<Store> {
  if (url.startsWith('postgres:')) {
    const { default: connectPg } = await import('connect-pg-simple')
    const store = new (connectPg(session))({ conString: url, pruneSessionInterval: false })
    return Object.assign(store, { compareAndSet })
  }
  if (url.startsWith('redis:')) {
    const [{ createClient }, { RedisStore }] = await Promise.all([import('redis'), import('connect-redis')])
    return new RedisStore({ client: await createClient({ url }).connect() })
  }
  const { createPool } = await import('mysql2/promise')
  // The package has no types.
  const MySqlStore = createRequire(import.meta.url)('express-mysql-session')(session)
  const store = new MySqlStore({ clearExpired: false }, createPool(url))
  await store.onReady()
  return store
}

interface Queries {
  query(sql: string, values: unknown[], done: (error: unknown, row?: object) => void): void
}

/** `@fastify/session` needs this method, and `connect-pg-simple` does not have it. */
function compareAndSet(
  this: Queries,
  id: string,
  generation: string,
  saved: SessionData,
  done: (error: unknown) => void
) {
  const sql = `UPDATE session SET sess = $3, expire = $4
    WHERE sid = $1 AND sess->'__fastifySessionMetadata'->>'generation' = $2 RETURNING sid`
  const values = [id, generation, JSON.stringify(saved), saved.cookie.expires]
  this.query(sql, values, (error, row) => done(error ?? (row === undefined ? { code: 'ENOENT' } : null)))
}
