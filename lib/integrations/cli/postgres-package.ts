/** Loads the application's client for PostgreSQL, because cachemesh depends on none. */
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'

// biome-ignore lint/suspicious/noExplicitAny: cachemesh does not depend on these packages, so it has no types of them
type Untyped = any

/** Returns a function that makes a client of `pg` or `postgres`. Undefined if the current folder has neither. */
export async function clientFactory(): Promise<((url: string) => Untyped) | undefined> {
  const pg = await packageOf('pg')
  if (pg !== undefined) return url => new pg.Client(url)
  const postgres = await packageOf('postgres')
  return postgres && (url => postgres(url, { max: 1, onnotice: () => {} }))
}

/** The default export of a package of the application. Undefined if it has none of this name. */
async function packageOf(name: string): Promise<Untyped> {
  const { resolve } = createRequire(join(process.cwd(), 'package.json'))
  try {
    return (await import(pathToFileURL(resolve(name)).href)).default
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'MODULE_NOT_FOUND') throw error
    return undefined
  }
}
