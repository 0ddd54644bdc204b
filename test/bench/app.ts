/**
 * `npm run bench -- app` shows what a cache costs a whole application. Several processes handle requests, which read
 * objects through the cache and sometimes change one. The contenders run one after the other, each in new processes.
 * CPU time and memory count all processes, including Redis.
 *
 *     npm run bench -- app                             five contenders in five phases, about four minutes
 *     npm run bench -- app --mix session --phases max,300
 *     npm run bench -- app --only cachemesh,ioredis --phases 20:render=5 --seconds 10
 *     npm run bench -- app --only cachemesh,ioredis --members 12 --keys 20000 --callers 6 --warm 35
 *
 * `app/options.ts` describes all options.
 */
import { writeFileSync } from 'node:fs'
import { Application } from './app/application.ts'
import type { CacheName } from './app/caches.ts'
import { figuresOf, type Measurement } from './app/figures.ts'
import { type AppOptions, appOptions } from './app/options.ts'
import { replacementTimes } from './app/staleness.ts'
import { Processes } from './processes.ts'
import { type Case, jsonOf, machineLine, printLine, type Row, tableOf } from './report.ts'

/** Each phase runs this long before it is measured, so that the caches adapt to its load. */
const LEAD_IN_MS = 1_000

interface Result {
  readonly phases: readonly Row[]
  readonly memory: Row
  readonly failures: readonly string[]
}

const options = appOptions()
const machine = machineLine()
const about = `${options.members} processes share ${options.mix.keys.toLocaleString('en')} objects of 1.1 KB.`
printLine(`${machine}\n${about} Each phase is measured for ${options.measureMs / 1_000} s.`)

const processes = new Processes()
const results: Result[] = []
for (const name of options.caches) {
  printLine(`Measuring ${name} …`)
  results.push(await measure(name, options))
  await processes.endAll()
}

const cases = casesOf(results, options)
const notes = results.flatMap(({ failures }) => failures)
for (const each of cases) printLine(`\n${tableOf(each)}`)
for (const note of notes) printLine(`\n${note}`)
if (options.json !== undefined)
  writeFileSync(options.json, jsonOf([{ section: 'app', about, cases, notes }], { machine }))
process.exit(notes.length === 0 ? 0 : 1)

async function measure(contender: CacheName, options: AppOptions): Promise<Result> {
  const { phases, warmUp, warmUpMs, measureMs } = options
  const application = await Application.start(processes, contender, options)
  const runs = [await application.run(warmUp, warmUpMs)]
  const measured: Measurement[] = []
  for (const phase of phases) {
    runs.push(await application.run(phase, Math.min(LEAD_IN_MS, measureMs)))
    measured.push(await application.run(phase, measureMs))
  }
  const memory = { contender, figures: { 'RSS MB': [(await application.residentBytes()) / 1e6] } }

  // A read can return a value of any earlier run, so the writes of all runs count.
  const logs = [...runs, ...measured].flatMap(run => run.logs)
  const replacedAtMs = replacementTimes(logs.map(log => log.writes))
  const errors = logs.flatMap(log => log.errors)
  return {
    phases: measured.map(each => ({ contender, figures: figuresOf(each, replacedAtMs) })),
    memory,
    failures: errors.length === 0 ? [] : [`${errors.length} requests of ${contender} FAILED. The first: ${errors[0]}`]
  }
}

function casesOf(results: readonly Result[], { phases }: AppOptions): Case[] {
  return [
    ...phases.map(({ title }, i) => ({ title, compared: 'CPU µs', rows: results.map(each => each.phases[i] as Row) })),
    { title: 'memory of all processes at the end', compared: 'RSS MB', rows: results.map(each => each.memory) }
  ]
}
