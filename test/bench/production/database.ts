/** The PostgreSQL server of the benchmark. It stops when the benchmark exits. */
import pg from 'pg'
import { PostgresServer } from '../../e2e/postgres/postgres-server.ts'
import { product } from '../workload.ts'

/** PostgreSQL derives all rows from the product with this id, which is much faster than sending each. */
const TEMPLATE_ID = 12_345

export class Database {
  readonly #server: PostgresServer
  #tables = 0

  private constructor(server: PostgresServer) {
    this.#server = server
  }

  static async start(): Promise<Database> {
    const server = await PostgresServer.start()
    process.once('exit', () => server.endSync())
    return new Database(server)
  }

  get port(): number {
    return this.#server.port
  }

  /** Returns the name of a new table, whose products have version 0. No vacuum or log write disturbs a measurement. */
  async createTable(rows: number): Promise<string> {
    const table = `products_${++this.#tables}`
    await this.#query(
      `CREATE UNLOGGED TABLE ${table} (id int PRIMARY KEY, version int, body json) WITH (autovacuum_enabled = false)`
    )
    await this.#query(
      `INSERT INTO ${table} SELECT id, 0, replace($1, $2, id::text)::json FROM generate_series(0, $3::int) id`,
      [JSON.stringify(product(TEMPLATE_ID, 0)), `${TEMPLATE_ID}`, rows - 1]
    )
    return table
  }

  async dropTables(): Promise<void> {
    while (this.#tables > 0) await this.#query(`DROP TABLE products_${this.#tables--}`)
  }

  async #query(text: string, values: unknown[] = []): Promise<void> {
    const client = new pg.Client(this.#server.url)
    await client.connect()
    try {
      await client.query(text, values)
    } finally {
      await client.end()
    }
  }
}
