/**
 * `npm run bench -- production` shows what the users of an application notice: HTTP servers with a cache in front of
 * PostgreSQL, TLS, a network with a real round trip, and requests that arrive whether or not earlier ones have ended.
 *
 *     cold     new processes with empty caches
 *     warm     every process has read every product; the contenders take turns
 *     deploy   all processes are replaced, one at a time
 *     after    10 s after the end of that deploy
 *
 *     npm run bench -- production                      three contenders at two round trips, about six minutes
 *     npm run bench -- production --only cachemesh --rtt 0.5 --phases warm,deploy,after           about 90 seconds
 *     npm run bench -- production --chart lib/docs/latency.svg          also draws the chart of README.md
 *
 * `production/options.ts` describes all options. The exit code is 1 if a request has failed.
 */
import { writeFileSync } from 'node:fs'
import { Processes } from './processes.ts'
import { chartOf, type PhaseResult } from './production/chart.ts'
import { Database } from './production/database.ts'
import { Deployment } from './production/deployment.ts'
import { caseOf, type Measurement } from './production/figures.ts'
import { LoadGenerator } from './production/load-generator.ts'
import { Network } from './production/network.ts'
import { type Phase, productionOptions } from './production/options.ts'
import { jsonOf, machineLine, printLine, tableOf } from './report.ts'
import { interleaved } from './rounds.ts'

/** Read leases expire while a contender waits for its turn. This much unmeasured load renews them. */
const LEAD_IN_MS = 500

interface Contender {
  readonly deployment: Deployment
  readonly load: LoadGenerator
}

type Contenders = ReadonlyMap<string, Contender>
type Rounds = ReadonlyMap<string, readonly Measurement[]>

const options = productionOptions()
const machine = machineLine()
const about =
  `${options.members} HTTP servers share ${options.keys.toLocaleString('en')} rows of 1.1 KB, and get ` +
  `${options.requestsPerS} requests a second. ${Number((100 * options.writeShare).toPrecision(3))} % of the cache calls ` +
  `are deletes.\nTimes are in ms. The warm phase has medians of ${options.rounds} rounds, but its counts are totals.`
printLine(`${machine}\n${about}`)

const processes = new Processes()
const database = await Database.start()
const results: PhaseResult[] = []
const notes: string[] = []
for (const roundTripMs of options.roundTripsMs) await measureAt(roundTripMs)

for (const note of notes) printLine(`\n${note}`)
const cases = results.map(({ measured }) => measured)
if (options.chart !== undefined) writeFileSync(options.chart, chartOf(results))
if (options.json !== undefined)
  writeFileSync(options.json, jsonOf([{ section: 'production', about, cases, notes }], { machine }))
process.exit(notes.length === 0 ? 0 : 1)

/** Each round trip has processes and tables of its own, because a deploy leaves the caches in another state. */
async function measureAt(roundTripMs: number): Promise<void> {
  const network = await Network.start(processes, roundTripMs)
  printLine(`\nA round trip of ${roundTripMs} ms: measured ${(await network.idleRoundTripMs()).toFixed(2)} ms at rest`)
  const contenders = await startContenders(network)
  await runPhases(contenders, (phase, rounds) => {
    if (!options.phases.includes(phase)) return
    const measured = caseOf(phase, roundTripMs, rounds)
    results.push({ phase, roundTripMs, measured })
    printLine(`\n${tableOf(measured)}`)
  })
  for (const [name, { load }] of contenders)
    if (load.failures > 0)
      notes.push(`${load.failures} requests of ${name} FAILED at ${roundTripMs} ms. The first: ${load.firstError}`)
  network.close()
  await processes.endAll()
}

async function startContenders(network: Network): Promise<Contenders> {
  const contenders = new Map<string, Contender>()
  for (const name of options.contenders) {
    const deployment = await Deployment.start(name, { processes, network, database }, options)
    contenders.set(name, { deployment, load: new LoadGenerator(deployment, network, options) })
  }
  return contenders
}

async function runPhases(contenders: Contenders, report: (phase: Phase, rounds: Rounds) => void): Promise<void> {
  const { phases, rounds } = options
  const inTurns = (count: number, turn: (contender: Contender) => Promise<Measurement>) =>
    interleaved([...contenders.keys()], count, name => turn(contenders.get(name) as Contender))

  if (phases.includes('cold')) report('cold', await inTurns(1, ({ load }) => load.runFor(options.measureMs)))
  if (phases.every(phase => phase === 'cold')) return
  for (const { load } of contenders.values()) await load.warmUp(options.warmUpMs)
  if (phases.includes('warm')) report('warm', await inTurns(rounds, measureWarm))
  if (!phases.includes('deploy') && !phases.includes('after')) return

  // The load must not pause between a deploy and the phase after it, so one contender runs both before the next begins.
  const during = new Map<string, Measurement[]>()
  const after = new Map<string, Measurement[]>()
  for (const [name, contender] of contenders) {
    during.set(name, [await measureDeploy(contender)])
    if (phases.includes('after')) after.set(name, [await measureAfterDeploy(contender)])
  }
  report('deploy', during)
  report('after', after)
}

async function measureWarm({ load }: Contender): Promise<Measurement> {
  await load.runFor(LEAD_IN_MS)
  return load.runFor(options.measureMs)
}

async function measureDeploy({ deployment, load }: Contender): Promise<Measurement> {
  await load.runFor(LEAD_IN_MS)
  return load.runDuring(() => deployment.replaceAll())
}

async function measureAfterDeploy({ load }: Contender): Promise<Measurement> {
  await load.runFor(options.settleMs)
  return load.runFor(options.measureMs)
}
