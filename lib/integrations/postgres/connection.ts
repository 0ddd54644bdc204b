/**
 * One query interface over the clients `pg`, `postgres` and PGlite. The application creates the client, so cachemesh
 * depends on none of these packages. The types list only what is used, and compile without them.
 */
import { MeshError } from '../../index.ts'

/** After this timeout the connection counts as lost, because a firewall may drop its packets silently. */
const QUERY_MS_MAX = 5_000

type Rows = readonly object[]

/** A `Client` of `pg`, or a database of PGlite. */
interface QueryClient {
  query(sql: string, params?: never): Promise<{ readonly rows: Rows }>
  connect?(): Promise<unknown>
  end?(): Promise<void>
  on?(event: 'error', listener: () => void): unknown
}

/** The result of `postgres(url)`. */
interface SqlClient {
  unsafe(sql: string, params?: never): PromiseLike<Rows>
  end(options?: { readonly timeout?: number }): Promise<void>
}

export type PostgresClient = QueryClient | SqlClient

export class Connection {
  readonly #query: (sql: string, params: never) => PromiseLike<Rows>
  readonly #end: () => Promise<unknown> | undefined

  private constructor(
    query: (sql: string, params: never) => PromiseLike<Rows>,
    end: () => Promise<unknown> | undefined
  ) {
    this.#query = query
    this.#end = end
  }

  static async open(connect: () => PostgresClient | Promise<PostgresClient>): Promise<Connection> {
    const client = await inTime(Promise.resolve(connect()))
    if (isSqlClient(client)) {
      return new Connection(
        (sql, params) => client.unsafe(sql, params),
        () => client.end({ timeout: 1 })
      )
    }
    if (typeof client?.query !== 'function' || usedAs(client)) throw notClient(client)
    // PGlite runs in this process. It has no connection, and the caller goes on using it.
    const connection = new Connection(
      async (sql, params) => (await client.query(sql, params)).rows,
      () => client.end?.()
    )
    // A lost connection makes the next query fail. Without a listener, it would also terminate the process.
    client.on?.('error', () => {})
    try {
      if (client.connect !== undefined) await inTime(client.connect())
    } catch (error) {
      connection.close()
      throw error
    }
    return connection
  }

  /** All parameters are strings, which the three clients pass on alike. */
  async query<Row extends object>(sql: string, ...params: readonly string[]): Promise<readonly Row[]> {
    return (await inTime(this.#query(sql, params as never))) as readonly Row[]
  }

  /** It does not wait, because a lost connection may not answer. */
  close(): void {
    // The connection may be lost already, and then there is nothing to close.
    this.#end()?.catch(() => {})
  }
}

/** A refused connection has a code and no message, if the host has several addresses. */
export function reasonOf(error: unknown): string {
  const { message, code } = error as Partial<NodeJS.ErrnoException>
  return message || code || String(error)
}

function isSqlClient(client: PostgresClient): client is SqlClient {
  return typeof client === 'function' && 'unsafe' in client
}

async function inTime<T>(answer: PromiseLike<T>): Promise<T> {
  let timer: NodeJS.Timeout | undefined
  const late = new Promise<never>((_, reject) => {
    const error = new Error(`PostgreSQL did not answer within ${QUERY_MS_MAX / 1_000} s.`)
    timer = setTimeout(() => reject(error), QUERY_MS_MAX)
  })
  try {
    return await Promise.race([answer, late])
  } finally {
    clearTimeout(timer)
  }
}

/** Names an object of `pg` that can query, but is no new client. */
function usedAs(client: object): string | undefined {
  if ('totalCount' in client) return 'a pool'
  return 'readyForQuery' in client && client.readyForQuery ? 'a client that is connected already' : undefined
}

function notClient(client: unknown): MeshError {
  const given = client === null ? 'null' : (usedAs(Object(client)) ?? typeof client)
  return new MeshError(
    'ERR_MESH_OPTION',
    `Expected connect of followPostgres to return a new client, got ${given}. Write connect: () => new pg.Client(url), or connect: () => postgres(url, { max: 1 }).`
  )
}
