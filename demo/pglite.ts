/**
 * PostgreSQL within the process of the database, by the package PGlite. That is too large to come with cachemesh, so it is
 * only there if somebody has installed it.
 */
import type { PGlite } from '@electric-sql/pglite'
import { setupSql } from 'cachemesh/postgres'
import type { Product } from './catalogue.ts'

const CREATE = `CREATE TABLE products (
  id text PRIMARY KEY, name text NOT NULL, price_cents int NOT NULL, bestsellers text[] NOT NULL
)`

const FILL = `INSERT INTO products SELECT id, name, "priceCents", bestsellers
FROM json_to_recordset($1) AS product (id text, name text, "priceCents" int, bestsellers text[])`

/** Starts PostgreSQL with a table of these products. Undefined: the package is not installed. */
export async function startPostgres(products: readonly Product[]): Promise<PGlite | undefined> {
  const pglite = await import('@electric-sql/pglite').catch((error: NodeJS.ErrnoException) => {
    // The code is ERR_MODULE_NOT_FOUND, or MODULE_NOT_FOUND with Yarn's Plug'n'Play.
    if (!error.code?.endsWith('MODULE_NOT_FOUND')) throw error
  })
  const postgres = await pglite?.PGlite.create()
  await postgres?.exec(CREATE)
  await postgres?.query(FILL, [JSON.stringify(products)])
  // `npx cachemesh postgres products` prints the same SQL, for the migrations of an application.
  await postgres?.exec(setupSql(['products']))
  return postgres
}
