/**
 * The origin of the pods: a server in the process of the benchmark that knows the version of each product. A real
 * database would compete with the pods for the cores.
 *
 * A query is the line `select ID` or `update ID`. Its answer is a line with the version, and answers keep their order.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { createInterface } from 'node:readline'
import { VersionLedger } from '../production/version-ledger.ts'

const QUERY_MS = 2

export class Database {
  /** The queries so far for a version that the cache had been given before. */
  reloads = 0
  readonly #versions: Uint32Array
  readonly #ledger: VersionLedger
  readonly #server = createServer({ noDelay: true }, socket => this.#serve(socket))

  private constructor(keys: number) {
    this.#versions = new Uint32Array(keys)
    this.#ledger = new VersionLedger(keys)
    // The pods fill their cache with version 0 of each product.
    this.#ledger.recordCached(Array.from({ length: keys }, (_, id) => ({ id, version: 0 })))
  }

  static async start(keys: number): Promise<Database> {
    const database = new Database(keys)
    await once(database.#server.listen(0, '127.0.0.1'), 'listening')
    return database
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port
  }

  close(): void {
    this.#server.close()
  }

  /** The row is read before the delay, so a write can overtake the reply, as with a real database. */
  #serve(socket: Socket): void {
    const queries = createInterface(socket)
    // A pod that is killed resets its connection.
    queries.on('error', () => socket.destroy())
    socket.on('error', () => socket.destroy())
    queries.on('line', query => {
      const [verb, id] = query.split(' ')
      const version = verb === 'update' ? this.#update(Number(id)) : this.#select(Number(id))
      setTimeout(() => socket.write(`${version}\n`), QUERY_MS)
    })
  }

  #update(id: number): number {
    const version = (this.#versions[id] as number) + 1
    this.#versions[id] = version
    return version
  }

  #select(id: number): number {
    const row = { id, version: this.#versions[id] as number }
    this.reloads += this.#ledger.countReloads([row])
    this.#ledger.recordCached([row])
    return row.version
  }
}

export class DatabaseClient {
  readonly #socket: Socket
  readonly #waiting: ((version: number) => void)[] = []

  constructor(port: number) {
    this.#socket = connect({ host: '127.0.0.1', port, noDelay: true })
    createInterface(this.#socket).on('line', version => this.#waiting.shift()?.(Number(version)))
  }

  /** Resolves with the version that the product has afterwards. */
  query(verb: 'select' | 'update', id: string): Promise<number> {
    this.#socket.write(`${verb} ${id}\n`)
    return new Promise(resolve => this.#waiting.push(resolve))
  }
}
