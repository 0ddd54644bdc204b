/** Opens the real session store for the URL of a database. */
import { createRequire } from 'node:module'
import session, { type Store } from 'express-session'

export async function openStore(url: string): Promise<Store> {
  if (url.startsWith('postgres:')) {
    const { default: connectPg } = await import('connect-pg-simple')
    return new (connectPg(session))({ conString: url, pruneSessionInterval: false })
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
