/**
 * `npm run bench -- busy` shows what users notice when CPU time is short: HTTP servers run under real CPU quotas, as pods
 * with a limit do, and requests arrive whether or not earlier ones have ended.
 *
 *     steady              30, 60 and 85 % of the quota
 *     overload            one pod gets more requests than it can serve; the figures are those of the others
 *     overload-uncached   the same, but its additional requests make no cache call
 *     join-120, join-90   an autoscaler adds two pods at a load of 120 or 90 %
 *     deploy              all pods are replaced, one at a time
 *
 *     npm run bench -- busy                                          everything, about 15 minutes
 *     npm run bench -- busy --only overload --pods 8
 *     npm run bench -- busy --only deploy --rounds 3
 *
 * It needs Linux, and the right to create cgroups. `busy/options.ts` describes all options. The exit code is 1 if
 * cachemesh has returned a stale value.
 */
import { writeFileSync } from 'node:fs'
import { refuse } from '../support/command-line.ts'
import { CpuGroups, QuotaError } from './busy/cgroups.ts'
import { casesOf, countStale, type Result } from './busy/figures.ts'
import { busyOptions, type ContenderName, type PartName } from './busy/options.ts'
import { PARTS } from './busy/parts.ts'
import { Rig } from './busy/rig.ts'
import { Processes } from './processes.ts'
import { jsonOf, machineLine, printLine, type SectionReport, tableOf } from './report.ts'
import { interleaved } from './rounds.ts'

const options = busyOptions()
const machine = machineLine()
// Exit handlers run in this order, so the processes are killed before their groups are removed.
const processes = new Processes()
const groups = openGroups()
process.once('exit', () => groups.close())

const about =
  `${options.pods} pods with a quota of ${options.cpus} CPUs (cgroup v${groups.version}) share ` +
  `${options.keys.toLocaleString('en')} rows of 1.1 KB and ${options.sessions.toLocaleString('en')} sessions. ` +
  `A page renders for ${options.renderMs} ms.\nTimes are in ms, unless a heading says s.` +
  (options.rounds > 1
    ? ` Figures are medians (and ranges) of ${options.rounds} rounds, but stale reads are totals.`
    : '')
printLine(`${machine}\n${about}`)

const sections: SectionReport[] = []
for (const part of options.parts) sections.push(await measurePart(part))
if (options.json !== undefined) writeFileSync(options.json, jsonOf(sections, { machine }))
process.exit()

function openGroups(): CpuGroups {
  try {
    return CpuGroups.open()
  } catch (error) {
    if (error instanceof QuotaError) refuse(error.message)
    throw error
  }
}

async function measurePart(part: PartName): Promise<SectionReport> {
  const notes: string[] = []
  const turn = (name: string) => measureTurn(part, name as ContenderName, notes)
  const cases = casesOf(await interleaved(options.contenders, options.rounds, turn))
  for (const each of cases) printLine(`\n${tableOf(each)}`)
  for (const note of notes) printLine(`  ${note}`)
  return { section: part, about, cases, notes }
}

/** Each turn has pods of its own. So no overload affects the next part, and a part gives the same figures alone. */
async function measureTurn(part: PartName, name: ContenderName, notes: string[]): Promise<Result[]> {
  const rig = await Rig.start(name, { processes, groups }, options)
  const results = await PARTS[part](rig)
  await rig.end()

  const { errors, outcomes } = rig.traffic
  if (errors.length > 0) notes.push(`${errors.length} requests of ${name} had an error. The first: ${errors[0]}`)
  // Cache-aside with Redis does not promise fresh reads.
  if (name !== 'ioredis' && countStale(outcomes) > 0) {
    notes.push(`${countStale(outcomes)} reads of ${name} were STALE, including those outside the measurement.`)
    process.exitCode = 1
  }
  return results
}
