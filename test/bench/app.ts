/**
 * `npm run bench -- app` shows what a cache costs a whole application in the steady state. Several processes handle
 * requests, which read objects through the cache and sometimes change one. Each contender has processes of its own, and
 * the contenders take turns (`app/turns.ts`). CPU time and memory count all processes of a contender, including Redis.
 *
 *     npm run bench -- app                                          five contenders in five phases, about ten minutes
 *     npm run bench -- app --only cachemesh,ioredis --phases max    one comparison, about 90 seconds
 *     npm run bench -- app --only cachemesh,ioredis-wait,bentocache-defaults --phases max
 *     npm run bench -- app --only cachemesh,ioredis --phases 20:render=5 --seconds 10
 *     npm run bench -- app --only cachemesh,cachemesh-thread --phases max,300:render=5,300:block=200 --seconds 4
 *     npm run bench -- app --only cachemesh,ioredis --members 12 --keys 20000 --callers 6 --warm 60
 *
 * `app/options.ts` describes all options.
 */
import { writeFileSync } from 'node:fs'
import { Application } from './app/application.ts'
import type { CacheName } from './app/caches.ts'
import { DECIMALS, figuresOf } from './app/figures.ts'
import { appOptions, type Phase } from './app/options.ts'
import { TurnScheduler } from './app/turns.ts'
import { Processes } from './processes.ts'
import { type Case, jsonOf, machineLine, printLine, type Row, tableOf } from './report.ts'

const BASELINE: CacheName = 'ioredis'

const options = appOptions()
const machine = machineLine()
const about =
  `${options.members} processes share ${options.mix.keys.toLocaleString('en')} objects of 1.1 KB. ` +
  `Each contender warms up for ${options.warmUpMs / 1_000} s for each kind of write.\n` +
  `Figures are medians of ${options.rounds} rounds of ${options.measureMs / 1_000} s. Reads and stale reads are totals.`
printLine(`${machine}\n${about}`)

const processes = new Processes()
const applications = new Map<CacheName, Application>()
for (const name of options.caches) {
  printLine(`Starting ${name} …`)
  applications.set(name, await Application.start(processes, name, options))
}

const scheduler = new TurnScheduler(applications, options)
const cases: Case[] = []
for (const phase of options.phases) cases.push(await measurePhase(phase))
cases.push(await measureMemory(options.phases.at(-1) as Phase))
await processes.endAll()

const notes = [...applications].flatMap(([name, { errors }]) =>
  errors.length === 0 ? [] : [`${errors.length} requests of ${name} FAILED. The first: ${errors[0]}`]
)
for (const each of cases) printLine(`\n${tableOf(each)}`)
for (const note of notes) printLine(`\n${note}`)
if (options.json !== undefined)
  writeFileSync(options.json, jsonOf([{ section: 'app', about, cases, notes }], { machine }))
process.exit(notes.length === 0 ? 0 : 1)

async function measurePhase(phase: Phase): Promise<Case> {
  printLine(`Measuring ${phase.title} …`)
  const measured = await scheduler.measure(phase)
  const rows = [...measured].map(([contender, rounds]) => ({ contender, figures: figuresOf(rounds) }))
  // If the CPU time falls from round to round, the warm-up was too short.
  for (const { contender, figures } of rows)
    printLine(`  ${contender}, CPU µs in each round: ${figures['CPU µs']?.map(Math.round).join(' ')}`)
  return { title: phase.title, compared: 'CPU µs', baseline: BASELINE, decimals: DECIMALS, rows }
}

/** Each contender is measured right after it has handled requests, so that none has had more time to shrink. */
async function measureMemory(phase: Phase): Promise<Case> {
  const rows: Row[] = []
  for (const [contender, application] of applications) {
    await scheduler.leadIn(application, phase)
    rows.push({ contender, figures: { 'RSS MB': [(await application.residentBytes()) / 1e6] } })
  }
  return { title: 'memory of all processes at the end', compared: 'RSS MB', baseline: BASELINE, rows }
}
