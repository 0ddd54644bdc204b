/**
 * `npx cachemesh demo`: a small shop that shows what the mesh does.
 *
 * - `shop.ts` serves its pages through the mesh. It runs in five processes, and is the file to read first.
 * - `database.ts` is its database, in a process of its own. It is PostgreSQL, if the package PGlite is installed.
 * - `load.ts` sends visitors.
 * - `witness.ts` decides which side of a split serves, with the option `--with-witness`.
 * - `scenario.ts` has the buttons of the dashboard. They kill, freeze, add, restart and separate processes, and more.
 *
 * This process has the dashboard. It is a member too, but of weight 0, so it stores no keys.
 *
 * The address of the dashboard is printed once there is something to see, which may take minutes on a busy machine. The
 * start therefore has no timeout, and reports its progress in the terminal.
 */
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join, relative } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { createMesh, type Member } from 'cachemesh'
import { type Action, type Dashboard, dashboard } from 'cachemesh/dashboard'
import type { DemoOptions } from '../lib/integrations/cli/demo.ts'
import { Visitors } from './load.ts'
import { Counter, describe, NO_METRICS } from './metrics.ts'
import { DemoError, start } from './processes.ts'
import { Scenario } from './scenario.ts'
import { Shops } from './shops.ts'
import { startWitness, witnessAt } from './witness.ts'

export { DemoError }

const LINE_MS = 3_000
const LATE_MS = 10_000
const PORTS_TRIED = 100
/** After this number of visits, the cache has saved more database calls than its warm-up has cost. */
const FIRST_VISITS = 200

/** Runs for `seconds`. Rejects with a `DemoError` if the user can fix the cause. */
export async function runDemo({ members, port: firstPort, seconds, hasLoad, hasWitness }: DemoOptions): Promise<void> {
  // `process.exit` stops the child processes too.
  for (const [signal, code] of Object.entries({ SIGINT: 130, SIGTERM: 143, SIGHUP: 129 })) {
    process.once(signal, () => process.exit(code))
  }
  const server = createServer()
  const port = await listen(server, firstPort)
  console.log(`
  Starting a shop with ${members} processes that share one cache${hasWitness ? ', and have a witness' : ''}.

  The code of one process is in ${relative('', join(import.meta.dirname, 'shop.js'))}. Ctrl-C ends the demo.
`)
  let starting = (): string => 'the database and the dashboard'
  const late = setInterval(() => log(`This machine is busy. Still starting: ${starting()}.`), LATE_MS)
  const openPage = pageOf(server)
  // Demos that run at the same time have different ports, which keeps their meshes apart.
  const name = `demo-${port}`
  const witnessUrl = hasWitness ? await startWitness() : undefined
  const [database, mesh] = await Promise.all([
    start('database.js', []),
    createMesh({ name, weight: 0, witness: witnessAt(witnessUrl), log: false })
  ])
  mesh.on('join', member => log(`${nameOf(member)} has joined`))
  mesh.on('suspect', member => log(`${nameOf(member)} does not answer`))
  mesh.on('leave', member => log(`${nameOf(member)} has departed`))
  const shops = new Shops(name, database.url, temporaryFolder(), witnessUrl)
  const visitors = new Visitors(shops)
  const visits = visitors.watch()
  starting = () => `${members - shops.running.length} of ${members} processes`
  const opened = openAll(shops, members).finally(() => clearInterval(late))
  const { actions } = new Scenario(mesh, shops, visitors, database.url)
  const page = dashboard(mesh, { path: '/', actions: withLogging(actions, opened) })
  openPage(page)
  if (hasLoad) visitors.start()

  const show = async (): Promise<void> => {
    await opened
    if (shops.running.length === 0) throw new DemoError('No process of the shop has started. The lines above say why.')
    log(`${shops.running.length} of ${members} processes are ready.`)
    if (hasLoad) await visitors.untilVisits(FIRST_VISITS)
    console.log(`\n  See it live:  ${await page.addressOn(server)}\n`)
    console.log(`\nIn all: ${await printMetrics(new Counter(mesh, database.url), seconds)}; ${visits()}.`)
  }
  const databaseLost = database.ended.then(() => {
    throw new DemoError('The database process has exited, so the demo stops too. Start it again.')
  })
  await Promise.race([show(), databaseLost])
}

/** The folder is removed when the demo exits, after the processes that write to it have been killed. */
function temporaryFolder(): string {
  const folder = mkdtempSync(join(tmpdir(), 'cachemesh-demo-'))
  process.once('exit', () => rmSync(folder, { recursive: true, force: true }))
  return folder
}

/** The shop opens with the processes that have started. */
async function openAll(shops: Shops, members: number): Promise<void> {
  const results = await Promise.allSettled(Array.from({ length: members }, () => shops.add()))
  for (const result of results) if (result.status === 'rejected') log(`A process is missing: ${result.reason.message}.`)
}

/** Returns a function that installs the dashboard's handler. Requests that arrive earlier wait for it. */
function pageOf(server: Server): (page: Dashboard) => void {
  let open: (page: Dashboard) => void = () => {}
  const opened = new Promise<Dashboard>(resolve => {
    open = resolve
  })
  server.on('request', (request, response) => void opened.then(page => page(request, response)))
  return open
}

/** Prints the metrics every few seconds. After the given time, returns those of the whole run. */
async function printMetrics(counter: Counter, seconds: number): Promise<string> {
  const endsAtMs = performance.now() + seconds * 1_000
  let before = NO_METRICS
  for (let leftMs = seconds * 1_000; leftMs > 0; leftMs = endsAtMs - performance.now()) {
    await sleep(Math.min(LINE_MS, leftMs))
    try {
      const now = await counter.count()
      log(describe(now, before))
      before = now
    } catch (error) {
      log(`No metrics this time: ${(error as Error).message}.`)
    }
  }
  return describe(before)
}

function log(line: string): void {
  const seconds = (performance.now() / 1_000).toFixed(0)
  console.log(`${seconds.padStart(5)} s  ${line}`)
}

function nameOf({ pid }: Member): string {
  return `process ${pid}`
}

/** Lets each action report its progress in the terminal too. An action waits until the shop is open. */
function withLogging(actions: Readonly<Record<string, Action>>, opened: Promise<unknown>): Record<string, Action> {
  return Object.fromEntries(
    Object.entries(actions).map(([label, act]) => [
      label,
      async report => {
        log(`» ${label}`)
        await opened
        try {
          const result = await act(line => {
            log(line)
            report(line)
          })
          log(result)
          return result
        } catch (error) {
          log(`“${label}” failed: ${(error as Error).message}`)
          throw error
        }
      }
    ])
  )
}

/** Listens on this port or the next free one, and returns it. */
async function listen(server: Server, first: number): Promise<number> {
  for (let port = first; port < first + PORTS_TRIED; port++) {
    try {
      await once(server.listen(port, '127.0.0.1'), 'listening')
      return (server.address() as AddressInfo).port
    } catch (error) {
      const { code } = error as NodeJS.ErrnoException
      if (code !== 'EADDRINUSE')
        throw new DemoError(`Port ${port} cannot be used (${code}). Choose one with --port 4100.`)
    }
  }
  const last = first + PORTS_TRIED - 1
  throw new DemoError(`All ports from ${first} to ${last} are taken. Choose another one with --port 5100.`)
}
