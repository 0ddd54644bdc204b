/**
 * `npm run bench -- production` shows what the users of an application notice: HTTP servers with a cache in front of
 * PostgreSQL, TLS, a network with a real round trip, and requests that arrive whether or not earlier ones have ended.
 *
 *     cold     new processes: the cache is empty, and V8 has not optimized the code
 *     empty    the same processes after a warm-up, reading keys that are not cached
 *     warm     every process has read every product; the contenders take turns
 *     deploy   all processes are replaced, one at a time
 *     after    10 s after the end of that deploy
 *
 * All phases have the same request rate. Without `--rate`, `production/rate.ts` chooses one that leaves the cores headroom.
 *
 *     npm run bench -- production                      three contenders at two round trips, about ten minutes
 *     npm run bench -- production --only cachemesh --rtt 0.5 --phases warm,deploy,after           about two minutes
 *     npm run bench -- production --runs 3 --rtt 0.5                    the median and the range of three runs
 *     npm run bench -- production --chart lib/docs/latency.svg          also draws the chart of README.md
 *
 * `production/options.ts` describes all options. The exit code is 1 if a request has failed.
 */
import { writeFileSync } from 'node:fs'
import { Processes } from './processes.ts'
import { chartOf } from './production/chart.ts'
import { PEAK_MS } from './production/cores.ts'
import { Database } from './production/database.ts'
import { Deployment } from './production/deployment.ts'
import {
  acrossRuns,
  caseOf,
  coldStartCases,
  type Measurement,
  type PhaseResult,
  saturationsOf
} from './production/figures.ts'
import { LoadGenerator } from './production/load-generator.ts'
import { Network } from './production/network.ts'
import { type ContenderName, type Phase, productionOptions } from './production/options.ts'
import { chooseRate, RATE_MIN_PER_S, TRIAL_UTILIZATION_MAX } from './production/rate.ts'
import { type Case, jsonOf, machineLine, printLine, type SectionReport, tableOf } from './report.ts'
import { interleaved } from './rounds.ts'

/** Read leases expire while a contender waits for its turn. This much unmeasured load renews them, also at a low rate. */
const LEAD_IN_MS = 1_000

interface Contender {
  readonly deployment: Deployment
  readonly load: LoadGenerator
}

type Contenders = ReadonlyMap<string, Contender>
type Rounds = ReadonlyMap<string, readonly Measurement[]>
/** Runs phases on one set of processes, and yields the measurements of each. */
type Stage = (contenders: Contenders) => AsyncIterable<readonly [Phase, Rounds]>

const options = productionOptions()
const machine = machineLine()
printLine(machine)

const processes = new Processes()
const database = await Database.start()
const requestsPerS = options.requestsPerS ?? (await calibrate())
const about =
  `${options.members} HTTP servers share ${options.keys.toLocaleString('en')} rows of 1.1 KB, and get ` +
  `${requestsPerS} requests a second. ${Number((100 * options.writeShare).toPrecision(3))} % of the cache calls ` +
  `are deletes.\nTimes are in ms. The warm phase has medians of ${options.rounds} rounds, but its counts are totals.`
printLine(`\n${about}`)

const results: PhaseResult[] = []
const sections: SectionReport[] = []
for (let run = 1; run <= options.runs; run++) sections.push(await measureRun(run))

const summary = acrossRuns(results)
const summaryCases = summary.map(({ measured }) => measured)
if (options.runs > 1) sections.push(reportSection(`median and range of ${options.runs} runs`, summaryCases))
const coldStarts = coldStartCases(summary)
if (coldStarts.length > 0) sections.push(reportSection('cold and warm', coldStarts))
const saturations = summaryCases.flatMap(saturationsOf)
printSaturations(saturations)
const failures = sections.flatMap(({ notes }) => notes)
for (const failure of failures) printLine(`\n${failure}`)
if (options.chart !== undefined) writeFileSync(options.chart, chartOf(summary, requestsPerS))
if (options.json !== undefined) writeFileSync(options.json, jsonOf(sections, { machine, requestsPerS, saturations }))
process.exit(failures.length === 0 ? 0 : 1)

async function calibrate(): Promise<number> {
  printLine(`\nChoosing a rate at which new processes keep the cores at most ${100 * TRIAL_UTILIZATION_MAX} % busy:`)
  const chosenPerS = await chooseRate(options.contenders, tryRate)
  if (chosenPerS === RATE_MIN_PER_S)
    printLine('  That leaves only the lowest rate. Is other work running on this machine?')
  return chosenPerS
}

/** The longest round trip needs the most CPU time, because the proxy polls while it delays bytes. */
async function tryRate(name: ContenderName, trialPerS: number): Promise<number> {
  const network = await Network.start(processes, Math.max(...options.roundTripsMs))
  const { load } = await startContender(name, network, trialPerS)
  const { utilization } = await load.runFor(PEAK_MS)
  await stopAll(network)
  printLine(`  ${name} at ${trialPerS} requests a second: ${Math.round(100 * utilization.peak)} %`)
  return utilization.peak
}

async function measureRun(run: number): Promise<SectionReport> {
  const report: SectionReport = { section: `run ${run} of ${options.runs}`, about, cases: [], notes: [] }
  if (options.runs > 1) printLine(`\n── ${report.section} ──`)
  for (const roundTripMs of options.roundTripsMs) {
    if (includesAny('cold', 'empty')) await measureStage(coldPhases, roundTripMs, report)
    if (includesAny('warm', 'deploy', 'after')) await measureStage(warmPhases, roundTripMs, report)
  }
  return report
}

function reportSection(section: string, cases: Case[]): SectionReport {
  printLine(`\n── ${section} ──`)
  for (const measured of cases) printLine(`\n${tableOf(measured)}`)
  return { section, about, cases, notes: [] }
}

function printSaturations(sentences: readonly string[]): void {
  const rate = `At ${requestsPerS} requests a second`
  if (sentences.length === 0) printLine(`\n${rate}, no phase saturated the cores.`)
  else printLine(`\n${rate}, these phases SATURATED the cores, so their latencies include time in a queue:`)
  for (const sentence of sentences) printLine(`  ${sentence}`)
}

/** Each stage has processes and tables of its own, so what it leaves in the caches cannot affect another one. */
async function measureStage(stage: Stage, roundTripMs: number, { cases, notes }: SectionReport): Promise<void> {
  const network = await Network.start(processes, roundTripMs)
  printLine(`\nA round trip of ${roundTripMs} ms: measured ${(await network.idleRoundTripMs()).toFixed(2)} ms at rest`)
  const contenders = await startContenders(network)
  for await (const [phase, rounds] of stage(contenders)) {
    const measured = caseOf(phase, roundTripMs, rounds)
    results.push({ phase, roundTripMs, measured })
    cases.push(measured)
    printLine(`\n${tableOf(measured)}`)
  }
  for (const [name, { load }] of contenders)
    if (load.failures > 0)
      notes.push(`${load.failures} requests of ${name} FAILED at ${roundTripMs} ms. The first: ${load.firstError}`)
  await stopAll(network)
}

async function startContenders(network: Network): Promise<Contenders> {
  const contenders = new Map<string, Contender>()
  for (const name of options.contenders) contenders.set(name, await startContender(name, network, requestsPerS))
  return contenders
}

async function startContender(name: ContenderName, network: Network, ratePerS: number): Promise<Contender> {
  const deployment = await Deployment.start(name, { processes, network, database }, options)
  return { deployment, load: new LoadGenerator(deployment, network, options, ratePerS) }
}

async function stopAll(network: Network): Promise<void> {
  network.close()
  await processes.endAll()
  await database.dropTables()
}

async function* coldPhases(contenders: Contenders): ReturnType<Stage> {
  if (includesAny('cold')) yield ['cold', await inTurns(contenders, 1, measureCold)]
  if (includesAny('empty')) yield ['empty', await inTurns(contenders, 1, measureEmpty)]
}

async function* warmPhases(contenders: Contenders): ReturnType<Stage> {
  for (const { load } of contenders.values()) await load.warmUp(options.warmUpMs)
  if (includesAny('warm')) yield ['warm', await inTurns(contenders, options.rounds, measureWarm)]
  if (!includesAny('deploy', 'after')) return

  // The load must not pause between a deploy and the phase after it, so one contender runs both before the next begins.
  const during = new Map<string, Measurement[]>()
  const after = new Map<string, Measurement[]>()
  for (const [name, contender] of contenders) {
    during.set(name, [await measureDeploy(contender)])
    if (includesAny('after')) after.set(name, [await measureAfterDeploy(contender)])
  }
  if (includesAny('deploy')) yield ['deploy', during]
  if (includesAny('after')) yield ['after', after]
}

function includesAny(...phases: Phase[]): boolean {
  return phases.some(phase => options.phases.includes(phase))
}

function inTurns(
  contenders: Contenders,
  rounds: number,
  turn: (contender: Contender) => Promise<Measurement>
): Promise<Rounds> {
  return interleaved([...contenders.keys()], rounds, name => turn(contenders.get(name) as Contender))
}

function measureCold({ load }: Contender): Promise<Measurement> {
  return load.runRequests(options.coldRequests)
}

/** The warm-up begins with new keys too, because V8 optimizes the code of a miss only if there are many. */
async function measureEmpty({ load }: Contender): Promise<Measurement> {
  await load.switchKeys()
  await load.saturate(options.warmUpMs)
  await load.runFor(LEAD_IN_MS)
  await load.switchKeys()
  return load.runRequests(options.coldRequests)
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
