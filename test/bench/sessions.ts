/**
 * `npm run bench -- sessions` measures whole requests with a session: four Express processes, `express-session` with a
 * rolling cookie, and users who reach any process. It compares sessions in the mesh with `connect-redis`, and then
 * `connect-pg-simple` behind the mesh with that store alone.
 *
 *     npm run bench -- sessions                                      everything, about seven minutes
 *     npm run bench -- sessions --rtt 0 --changes 0.02
 *     npm run bench -- sessions --only cachemesh,cachemesh-no-near,connect-redis --users 20000
 *     npm run bench -- sessions --only cachemesh-with-pg,connect-pg-simple --visits 1,10
 */
import { POSTGRES_BIN } from '../e2e/postgres/postgres-server.ts'
import { commandLine, integerOption, namesOption, numberOption, refuse } from '../support/command-line.ts'
import { isInstalled, Processes } from './processes.ts'
import { Network } from './production/network.ts'
import { machineLine, printLine, tableOf } from './report.ts'
import { interleaved } from './rounds.ts'
import { SessionTable } from './sessions/session-table.ts'
import { type Figures, type Load, POSTGRES_STORES, Site, STORES } from './sessions/site.ts'

const NAMES = [...STORES, ...POSTGRES_STORES]
/** The load of the stores in PostgreSQL. */
const VISITS = { changeShare: 0.03, connections: 4 }

const USAGE = `Usage: npm run bench -- sessions [options]
  --only NAME[,NAME]   ${NAMES.join(', ')}
                       (all but the second)
  --rtt LIST           round trips of the network in ms, with TLS; 0 means socket files (0,0.5)
  --changes LIST       shares of the requests that change their session (0.02,0.1)
  --connections LIST   requests in flight (64,4)
  --users N            sessions, which are equally busy (500)
  --visits LIST        with PostgreSQL, instead of the last four options: requests of each user (1,10,30)
  --warm SECONDS       of full load for each store, while V8 compiles the code (20)
  --rounds N           turns of each store in each case (5)
  --seconds N          of each turn (2)`

const text = (fallback: string) => ({ type: 'string', default: fallback }) as const
const given = commandLine(
  {
    only: text('cachemesh,connect-redis,cachemesh-with-pg,connect-pg-simple'),
    rtt: text('0,0.5'),
    changes: text('0.02,0.1'),
    connections: text('64,4'),
    users: text('500'),
    visits: text('1,10,30'),
    warm: text('20'),
    rounds: text('5'),
    seconds: text('2')
  },
  USAGE
)
const names = namesOption('only', given.only, NAMES, USAGE)
const stores = STORES.filter(name => names.includes(name))
const postgresStores = POSTGRES_STORES.filter(name => names.includes(name))
const visits = given.visits.split(',').map(each => integerOption('visits', each, { min: 1, max: 1_000 }, USAGE))
const roundTripsMs = given.rtt.split(',').map(each => numberOption('rtt', each, { min: 0, max: 100 }, USAGE))
const shares = given.changes.split(',').map(each => numberOption('changes', each, { min: 0, max: 1 }, USAGE))
const counts = given.connections.split(',').map(each => integerOption('connections', each, { min: 1, max: 512 }, USAGE))
const users = integerOption('users', given.users, { min: 1, max: 100_000 }, USAGE)
const rounds = integerOption('rounds', given.rounds, { min: 1, max: 100 }, USAGE)
const warmUpMs = 1_000 * numberOption('warm', given.warm, { min: 0, max: 300 }, USAGE)
const turnMs = 1_000 * numberOption('seconds', given.seconds, { min: 0.1, max: 60 }, USAGE)
if (stores.includes('connect-redis') && !isInstalled('redis-server'))
  refuse('Expected redis-server on the PATH. Install it, or pass --only cachemesh.')
if (postgresStores.length > 0 && POSTGRES_BIN === undefined)
  refuse('Expected initdb on the PATH or in /usr/lib/postgresql. Install PostgreSQL, or pass --only cachemesh.')

const processes = new Processes()
printLine(`${machineLine()}\nFour Express processes serve the users. CPU time includes Redis or PostgreSQL.`)
if (stores.length > 0) for (const roundTripMs of roundTripsMs) await measureNetwork(roundTripMs)
if (postgresStores.length > 0) await measurePostgres()
process.exit()

async function measureNetwork(roundTripMs: number): Promise<void> {
  const network = roundTripMs > 0 ? await Network.start(processes, roundTripMs) : undefined
  const sites = new Map<string, Site>()
  for (const name of stores) sites.set(name, await Site.start(name, { processes, network, users }))
  await warmUp(sites, { changeShare: Math.max(...shares), connections: Math.max(...counts), ms: turnMs })
  const link = network === undefined ? 'socket files' : `TLS with a round trip of ${roundTripMs} ms`
  for (const changeShare of shares)
    for (const connections of counts)
      await measureCase(sites, `${users} users, ${link}`, 'connect-redis', { changeShare, connections, ms: turnMs })
  network?.close()
  await processes.endAll()
}

async function measurePostgres(): Promise<void> {
  const table = await SessionTable.start()
  const sites = new Map<string, Site>()
  for (const name of postgresStores) sites.set(name, await Site.onPostgres(name, processes, table))
  await warmUp(sites, { ...VISITS, ms: turnMs, visit: 5 })
  for (const visit of visits)
    await measureCase(sites, `visits of ${visit}`, 'connect-pg-simple', { ...VISITS, ms: turnMs, visit })
  await processes.endAll()
}

/** The stores take turns here too. One that had been idle during the warm-up of the other was slower in the first case. */
async function warmUp(sites: ReadonlyMap<string, Site>, load: Load): Promise<void> {
  await interleaved([...sites.keys()], Math.ceil(warmUpMs / turnMs), name => (sites.get(name) as Site).run(load))
}

async function measureCase(
  sites: ReadonlyMap<string, Site>,
  what: string,
  baseline: string,
  load: Load
): Promise<void> {
  const turns = await interleaved([...sites.keys()], rounds, name => (sites.get(name) as Site).run(load))
  const rows = [...turns].map(([contender, all]) => ({ contender, figures: byLabel(all) }))
  const title = `${what}, ${load.changeShare * 100} % changes, ${load.connections} connections`
  printLine(`\n${tableOf({ title, compared: 'CPU µs', baseline, rows })}`)
}

function byLabel(turns: readonly Figures[]): Record<string, number[]> {
  const labels = Object.keys(turns[0] as Figures) as (keyof Figures)[]
  return Object.fromEntries(labels.map(label => [label, turns.map(turn => turn[label])]))
}
