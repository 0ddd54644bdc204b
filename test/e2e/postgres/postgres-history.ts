/**
 * A shop of several processes whose prices are in a real PostgreSQL, and random histories of it. Writers have transactions
 * of up to 5 s. Meanwhile the reading member is killed, its connection is cut, and the server crashes. Cached rows have no
 * end, so a row whose change was missed stays old for ever.
 */
import { fork } from 'node:child_process'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { setupSql } from '../../../lib/integrations/postgres/setup-sql.ts'
import { AskedProcess } from '../asked.ts'
import { PROGRAMS, plainEnv, until } from '../processes.ts'
import type { PostgresCommands, Rows } from './postgres-member.ts'
import { PostgresServer } from './postgres-server.ts'

type Member = AskedProcess<PostgresCommands>

const WRITERS = 16
const TRANSACTION_MS_MAX = 5_000
/** Time after a fault, in which the others may notice it or not. */
const FAULT_EVERY_MS = 7_000
/** Rows that one process reads in one call. */
const AT_ONCE = 1_000

export class Shop {
  readonly server: PostgresServer
  readonly ids: readonly string[]
  readonly members: Member[] = []
  readonly #size: number

  private constructor(server: PostgresServer, size: number, rows: number) {
    this.server = server
    this.#size = size
    this.ids = Array.from({ length: rows }, (_, i) => String(i + 1))
  }

  static async open(size: number, rows: number): Promise<Shop> {
    const shop = new Shop(await PostgresServer.start(), size, rows)
    const table = 'CREATE TABLE products (id int PRIMARY KEY, price int NOT NULL, description text)'
    await shop.query(
      `${table}; INSERT INTO products SELECT id, 0, repeat('x', 200) FROM generate_series(1, ${rows}) id`
    )
    await shop.query(setupSql(['products']))
    await Promise.all(Array.from({ length: size }, () => shop.startMember()))
    return shop
  }

  async startMember(): Promise<void> {
    const child = fork(join(PROGRAMS, 'postgres/postgres-member.js'), {
      env: plainEnv(this.server.dir),
      execArgv: [],
      serialization: 'advanced',
      stdio: ['ignore', 'ignore', 'pipe', 'ipc']
    })
    const member: Member = new AskedProcess(child)
    this.members.push(member)
    await member.ask('start', this.server.url, this.#size)
  }

  async query<Row extends pg.QueryResultRow>(sql: string): Promise<Row[]> {
    const client = new pg.Client(this.server.url)
    client.on('error', () => {})
    await client.connect()
    try {
      return (await client.query<Row>(sql)).rows
    } finally {
      await client.end()
    }
  }

  /** The process that reads the changes, and its connection. */
  async reader(): Promise<{ readonly member: Member; readonly backend: number }> {
    let found: { member: Member; backend: number } | undefined
    await until('a member reads the changes', async () => {
      const open = await this.query<{ pid: number; application_name: string }>(
        "SELECT pid, application_name FROM pg_stat_activity WHERE application_name LIKE 'reader %'"
      )
      const member = this.members.find(({ pid }) => open[0]?.application_name === `reader ${pid}`)
      if (member !== undefined) found = { member, backend: open[0]?.pid as number }
      return found !== undefined
    })
    return found as { member: Member; backend: number }
  }

  /** The cached rows that differ from the database, in all processes. */
  async oldRows(): Promise<string[]> {
    const rows = await this.query<{ id: number; price: number }>('SELECT id, price FROM products')
    const prices = new Map(rows.map(({ id, price }) => [String(id), price]))
    const old: string[] = []
    for (let i = 0; i < this.ids.length; i += AT_ONCE) {
      const some = this.ids.slice(i, i + AT_ONCE)
      const answers: Rows[] = await Promise.all(this.members.map(member => member.ask('prices', some)))
      old.push(...some.filter(id => answers.some(answer => answer[id] !== (prices.get(id) ?? null))))
    }
    return old
  }

  async end(): Promise<void> {
    await Promise.all(this.members.map(member => member.kill()))
    await this.server.end()
  }
}

export interface History {
  readonly commits: number
  readonly faults: readonly string[]
  /** How often the surviving members have cleared the whole cache since their start. */
  readonly clears: number
}

/** Lets writers and faults run for some time. The writers have finished when it resolves. */
export async function runHistory(shop: Shop, ms: number): Promise<History> {
  const endMs = performance.now() + ms
  let isOver = false
  const faults: string[] = []
  const kinds = [killReader, cutReader, crashServer]
  await Promise.all(shop.members.map(member => member.ask('keepReading', shop.ids)))
  const writing = Array.from({ length: WRITERS }, () => write(shop, () => isOver))
  // On a slow machine too, each kind of fault comes once.
  for (let i = 0; i < kinds.length || performance.now() < endMs; i++) {
    await sleep(FAULT_EVERY_MS * Math.random())
    const fault = kinds[i % kinds.length] as (shop: Shop) => Promise<void>
    await fault(shop)
    faults.push(fault.name)
  }
  isOver = true
  const commits = await Promise.all(writing)
  await Promise.all(shop.members.map(member => member.ask('keepReading', [])))
  const clears = await Promise.all(shop.members.map(member => member.ask('clears')))
  return { commits: commits.reduce((sum, each) => sum + each, 0), faults, clears: Math.max(...clears) }
}

async function killReader(shop: Shop): Promise<void> {
  const { member } = await shop.reader()
  shop.members.splice(shop.members.indexOf(member), 1)
  await member.kill()
  await shop.startMember()
  await shop.members.at(-1)?.ask('keepReading', shop.ids)
}

async function cutReader(shop: Shop): Promise<void> {
  const { backend } = await shop.reader()
  await shop.query(`SELECT pg_terminate_backend(${backend})`)
}

async function crashServer({ server }: Shop): Promise<void> {
  await server.crash()
}

/** Changes random rows until the history is over. Returns the number of committed transactions. */
async function write(shop: Shop, isOver: () => boolean): Promise<number> {
  let commits = 0
  while (!isOver()) {
    const client = new pg.Client(shop.server.url)
    client.on('error', () => {})
    try {
      await client.connect()
      while (!isOver()) {
        await transaction(client, shop.ids)
        commits++
      }
    } catch (error) {
      // The server has crashed, or two writers wait for each other.
      if (!(error instanceof Error)) throw error
      await sleep(100)
    } finally {
      await client.end()
    }
  }
  return commits
}

async function transaction(client: pg.Client, ids: readonly string[]): Promise<void> {
  // Most transactions are short, and some take seconds.
  const ms = TRANSACTION_MS_MAX * Math.random() ** 4
  const changes = 1 + Math.floor(Math.random() * 5)
  await client.query('BEGIN')
  for (let i = 0; i < changes; i++) {
    const id = ids[Math.floor(Math.random() * ids.length)] as string
    await client.query(Math.random() < 0.1 ? DELETE : WRITE, [id])
    await sleep(ms / changes)
  }
  await client.query(Math.random() < 0.1 ? 'ROLLBACK' : 'COMMIT')
}

const DELETE = 'DELETE FROM products WHERE id = $1'
const WRITE = `INSERT INTO products (id, price) VALUES ($1, 0) ON CONFLICT (id) DO UPDATE SET price = products.price + 1`
