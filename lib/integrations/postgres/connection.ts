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
  readonly host?: string
  readonly connection?: { readonly stream?: { destroy(): unknown } }
  query(sql: string, params?: never): Promise<{ readonly rows: Rows }>
  connect?(): Promise<unknown>
  end?(): Promise<void>
  on?(event: 'error', listener: () => void): unknown
  unref?(): void
}

/** The result of `postgres(url)`. */
interface SqlClient {
  readonly options: { readonly host: readonly string[] }
  unsafe(sql: string, params?: never): PromiseLike<Rows>
  end(options?: { readonly timeout?: number }): Promise<void>
}

export type PostgresClient = QueryClient | SqlClient

export type Connect = () => PostgresClient | Promise<PostgresClient>

/** What the clients do differently. */
interface Driver {
  readonly host: string | undefined
  query(sql: string, params: never): PromiseLike<Rows>
  unref(): void
  end(): Promise<unknown> | undefined
}

export class Connection {
  readonly #driver: Driver

  private constructor(driver: Driver) {
    this.#driver = driver
  }

  /** `caller` is the function that was given `connect`. Errors name it. */
  static async open(connect: Connect, caller: 'followPostgres' | 'postgresWitness'): Promise<Connection> {
    const client = await inTime(Promise.resolve(connect()))
    if (isSqlClient(client)) return new Connection(sqlDriver(client))
    if (typeof client?.query !== 'function' || usedAs(client)) throw notClient(client, caller)
    const connection = new Connection(queryDriver(client))
    // A lost connection makes the next query fail. Without a listener, it would also terminate the process.
    client.on?.('error', () => {})
    try {
      if (client.connect !== undefined) await inTime(client.connect())
    } catch (error) {
      connection.close()
      // `end` waits for a socket that is still connecting, which takes minutes if a firewall drops its packets.
      client.connection?.stream?.destroy()
      throw error
    }
    return connection
  }

  /** The host of the server, or the folder of its socket file. Undefined for PGlite. */
  get host(): string | undefined {
    return this.#driver.host
  }

  /** All parameters are strings, which the three clients pass on alike. */
  async query<Row extends object>(sql: string, ...params: readonly string[]): Promise<readonly Row[]> {
    return (await inTime(this.#driver.query(sql, params as never))) as readonly Row[]
  }

  /** Lets the process exit while the connection is idle. A query in flight still keeps it alive, by its timeout. */
  unref(): void {
    this.#driver.unref()
  }

  /** It does not wait, because a lost connection may not answer. */
  close(): void {
    // The connection may be lost already, and then there is nothing to close.
    this.#driver.end()?.catch(() => {})
  }
}

function sqlDriver(client: SqlClient): Driver {
  // Only this timeout ends a socket that is still connecting. By default, it keeps the process alive for 30 s.
  Object.assign(client.options, { connect_timeout: QUERY_MS_MAX / 1_000 })
  return {
    host: client.options.host[0],
    query: (sql, params) => client.unsafe(sql, params),
    // The package has no method for it, but reads this option each time that a connection becomes idle.
    unref: () => Object.assign(client.options, { unref_sockets: true }),
    // It does not wait for a query that hangs.
    end: () => client.end({ timeout: 0 })
  }
}

/** PGlite runs in this process. It has no connection, and the caller goes on using it. */
function queryDriver(client: QueryClient): Driver {
  return {
    host: client.host,
    query: async (sql, params) => (await client.query(sql, params)).rows,
    unref: () => client.unref?.(),
    end: () => client.end?.()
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

function notClient(client: unknown, caller: string): MeshError {
  const given = client === null ? 'null' : (usedAs(Object(client)) ?? typeof client)
  return new MeshError(
    'ERR_MESH_OPTION',
    `Expected connect of ${caller} to return a new client, got ${given}. Write connect: () => new pg.Client(url), or connect: () => postgres(url, { max: 1 }).`
  )
}
