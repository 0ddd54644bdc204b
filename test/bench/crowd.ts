/**
 * `npm run bench -- crowd` starts real processes on this machine, one after the other. It shows how long a join takes, and
 * what a member costs at rest.
 *
 *     npm run bench -- crowd                   10, 30 and 60 processes, some minutes
 *     npm run bench -- crowd --members 20
 *     npm run bench -- crowd --stalls          in the end, each pauses for 5 s, and the mesh has to recover
 *
 * All members share the cores of this machine, and each of them works for each join. So a join takes longer than in a mesh
 * of many machines.
 */
import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { availableParallelism, loadavg } from 'node:os'
import { setTimeout as sleep } from 'node:timers/promises'
import { commandLine, exitOnSignals, numberOption } from '../support/command-line.ts'
import { checkLimit, reportLimits } from './bounds.ts'
import type { CrowdReport } from './crowd-member.ts'
import { printLine } from './report.ts'
import { median } from './rounds.ts'

const USAGE = 'Known is --members N[,N] (10,30,60), and --stalls.'
/** A new member looks for others each second for this long, and V8 still compiles its code. */
const SETTLE_MS = 12_000
const REST_MS = 10_000
/** The last joins before each size stand for it. */
const LAST_JOINS = 5
/** Each member pauses for so long, and begins at its own moment within twice that time. */
const STALL_MS = 5_000
const RECOVERY_S_MAX = 120

const options = commandLine(
  { members: { type: 'string', default: '10,30,60' }, stalls: { type: 'boolean', default: false } },
  USAGE
)
const sizes = options.members.split(',').map(text => numberOption('members', text, { min: 2, max: 300 }, USAGE))
const members: ChildProcess[] = []
const joinsMs: number[] = []
exitOnSignals()
// A member that pauses would not notice the end of its channel.
process.on('exit', () => {
  for (const member of members) member.kill('SIGCONT')
})

async function join(): Promise<void> {
  const member = fork(new URL('./crowd-member.js', import.meta.url), [`crowd-${process.pid}`])
  members.push(member)
  joinsMs.push((await reportOf(member)).joinMs)
}

async function reportOf(member: ChildProcess): Promise<CrowdReport> {
  const [report] = await once(member, 'message', { signal: AbortSignal.timeout(60_000) })
  return report
}

function reportsOfAll(): Promise<CrowdReport[]> {
  for (const member of members) member.send('report')
  return Promise.all(members.map(reportOf))
}

async function stall(member: ChildProcess): Promise<void> {
  await sleep(2 * STALL_MS * Math.random())
  member.kill('SIGSTOP')
  await sleep(STALL_MS)
  member.kill('SIGCONT')
}

/** The seconds until all views are complete, and the members leave half of the CPU time to others. */
async function recoveryS(): Promise<number> {
  const beganMs = performance.now()
  for (;;) {
    await sleep(STALL_MS)
    const reports = await reportsOfAll()
    const cores = reports.reduce((sum, { share }) => sum + share, 0)
    const isCalm = cores < availableParallelism() / 2 && reports.every(report => report.members === members.length)
    const seconds = Math.round((performance.now() - beganMs) / 1_000)
    if (isCalm || seconds > RECOVERY_S_MAX) return seconds
  }
}

printLine(`Node ${process.version}, ${availableParallelism()} cores; load before: ${loadavg()[0]?.toFixed(2)}`)
for (const size of sizes) {
  while (members.length < size) await join()
  await sleep(SETTLE_MS)
  await reportsOfAll()
  await sleep(REST_MS)
  const reports = await reportsOfAll()
  const percent = (100 * reports.reduce((sum, { share }) => sum + share, 0)) / size
  const joinMs = Math.round(median(joinsMs.slice(-LAST_JOINS)))
  const heapMb = Math.round(median(reports.map(({ heapBytes }) => heapBytes)) / 1e6)
  printLine(
    `\n${size} processes: a join takes ${joinMs} ms. At rest, each has ${percent.toFixed(2)} % of a core and ${heapMb} MB of heap.`
  )
  checkLimit('members with another view', reports.filter(report => report.members !== size).length, 0)
}
if (options.stalls) {
  await Promise.all(members.map(stall))
  checkLimit('seconds to recover from the stalls', await recoveryS(), RECOVERY_S_MAX)
}
reportLimits()
// Each member exits with its channel.
process.exit()
