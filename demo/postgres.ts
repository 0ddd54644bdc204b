/** An HTTP client for the PostgreSQL in the demo's database process. A real application would use the package `pg`. */
import { ask } from './ask.ts'

/** PostgreSQL takes some seconds to start, and on a busy machine minutes. */
const START_MS_MAX = 600_000

/** Waits until PostgreSQL has started. Returns false if its package is not installed. */
export function hasPostgres(databaseUrl: string): Promise<boolean> {
  return ask('the database', `${databaseUrl}/postgres`, { timeoutMs: START_MS_MAX })
}

export class Client {
  readonly #url: string

  constructor(databaseUrl: string) {
    this.#url = `${databaseUrl}/postgres`
  }

  query(sql: string, params: readonly string[] = []): Promise<{ readonly rows: readonly object[] }> {
    return ask('PostgreSQL', this.#url, { method: 'PUT', body: { sql, params } })
  }
}
