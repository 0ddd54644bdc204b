/**
 * `npm run bench -- postgres` measures `cachemesh/postgres` with a real PostgreSQL and four processes: the time until no
 * process answers with an old row, and what the trigger costs. Then it runs a random history with faults for so many
 * seconds: `npm run bench -- postgres 600`. The exit code is 1 if a limit is missed.
 */
import { spawn } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import pg from 'pg'
import { runHistory, Shop } from '../e2e/postgres/postgres-history.ts'
import { until } from '../e2e/processes.ts'
import { checkLimit, reportLimits } from './bounds.ts'
import { printLine } from './report.ts'
import { interleaved, median, quantile, ratioOf } from './rounds.ts'

const MEMBERS = 4
const ROWS = 10_000
const CHANGES = 500
const ROUNDS = 15
const UPDATES = 200
const HISTORY_S = 60
const inMs = (ms: number): string => `${ms.toFixed(1)} ms`

/** The time from an UPDATE of `psql` until the last process answers with the new row. */
async function measureDelay(shop: Shop): Promise<void> {
  const psql = spawn('psql', ['-q', shop.server.url], { stdio: ['pipe', 'ignore', 'inherit'] })
  const delays = new Float64Array(CHANGES)
  for (let i = 0; i < CHANGES; i++) {
    const id = shop.ids[i % shop.ids.length] as string
    await Promise.all(shop.members.map(member => member.ask('prices', [id])))
    const seen = shop.members.map(member => member.ask('until', id, i + 1))
    await sleep(20 + 50 * Math.random())
    const beganMs = performance.timeOrigin + performance.now()
    psql.stdin.write(`UPDATE products SET price = ${i + 1} WHERE id = ${id};\n`)
    delays[i] = Math.max(...(await Promise.all(seen))) - beganMs
  }
  psql.stdin.end()
  printLine(`from an UPDATE by psql until the last of ${MEMBERS} processes answers with the new row, ${CHANGES} times`)
  checkLimit('p50', quantile(delays, 0.5), 50, inMs)
  checkLimit('p99', quantile(delays, 0.99), 250, inMs)
}

async function measureTrigger(shop: Shop): Promise<void> {
  await shop.query('CREATE TABLE plain (LIKE products INCLUDING ALL); INSERT INTO plain SELECT * FROM products')
  const client = new pg.Client(shop.server.url)
  await client.connect()
  const times = await interleaved(['plain', 'products'], ROUNDS, async table => {
    const each: number[] = []
    for (let i = 0; i < UPDATES; i++) {
      const beganMs = performance.now()
      await client.query(`UPDATE ${table} SET price = price + 1 WHERE id = $1`, [1 + Math.floor(Math.random() * ROWS)])
      each.push(performance.now() - beganMs)
    }
    return median(each)
  })
  await client.end()
  const [plain = [], followed = []] = ['plain', 'products'].map(table => times.get(table))
  printLine(
    `\nan UPDATE of one row by its key: ${inMs(median(plain))} without the trigger, ${inMs(median(followed))} with it`
  )
  checkLimit('ratio', ratioOf(followed, plain), 1.3, ratio => ratio.toFixed(2))
}

async function measureHistory(shop: Shop, seconds: number): Promise<void> {
  const { commits, faults, clears } = await runHistory(shop, seconds * 1_000)
  let old: string[] = []
  // The latest changes may need a moment. A missed one stays old for ever.
  await until('no cached row is old', async () => {
    old = await shop.oldRows()
    return old.length === 0
  }).catch(() => {})
  printLine(
    `\n${seconds} s with ${commits} transactions and ${faults.length} faults; the cache was cleared ${clears} times`
  )
  checkLimit(`old rows of ${ROWS} in ${MEMBERS} processes`, old.length, 0)
}

const shop = await Shop.open(MEMBERS, ROWS)
try {
  await measureDelay(shop)
  await measureTrigger(shop)
  await measureHistory(shop, Number(process.argv[2] ?? HISTORY_S))
} finally {
  await shop.end()
}
reportLimits()
