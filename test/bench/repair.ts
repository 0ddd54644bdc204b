/**
 * `npm run bench -- repair` takes three processes with gigabytes of values through a rolling deploy and two crashes. The
 * second crash comes as soon as the mesh reports that it has repaired the first. Meanwhile each process that stays makes
 * 500 reads and 500 writes a second.
 *
 * The exit code is 1 if the table of guarantees (`consistency.md`) is broken: a call has failed or taken more than a
 * second, or a value or a confirmed write is missing.
 *
 *   --data MB      the size of all values, without their backups (1536); the machine needs five times as much memory
 *   --replace N    how many of the processes the deploy replaces (3)
 *   --deadline S   the deadline of `leave()` (240, so that the whole handover is measured)
 *   --persist      with `persist`, in a temporary folder
 *   --thread       with `thread: true`
 */
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { AskedProcess } from '../e2e/asked.ts'
import { commandLine, integerOption } from '../support/command-line.ts'
import { checkLimit, reportLimits } from './bounds.ts'
import { failuresOf, inMs, latencyOf, latencyText } from './latency.ts'
import type { Calls } from './load.ts'
import { Processes } from './processes.ts'
import type { Commands, MemberPlan } from './repair-member.ts'
import { machineLine, printLine } from './report.ts'

type Member = AskedProcess<Commands>

const MB = 1024 ** 2
const PROCESSES = 3
const PAGE_BYTES = 1024
/** The last process holds all values, with their overhead and the carts, and must evict nothing. */
const MEMORY_PER_DATA_BYTE = 1.4
const CARTS_BYTES = 128 * MB
const CALL_MS_MAX = 1_000
/** Calls are in flight when an event begins. */
const LEAD_IN_MS = 250
const POLL_MS = 250
const SETTLE_MS_MAX = 600_000
const USAGE = 'Known are --data MB (1536), --replace N (3), --deadline SECONDS (240), --persist and --thread.'

const given = commandLine(
  {
    data: { type: 'string', default: '1536' },
    replace: { type: 'string', default: `${PROCESSES}` },
    deadline: { type: 'string', default: '240' },
    persist: { type: 'boolean', default: false },
    thread: { type: 'boolean', default: false }
  },
  USAGE
)
const dataBytes = integerOption('data', given.data, { min: 1, max: 8_192 }, USAGE) * MB
const replaceCount = integerOption('replace', given.replace, { min: 0, max: PROCESSES }, USAGE)
const deadlineMs = integerOption('deadline', given.deadline, { min: 1, max: 240 }, USAGE) * 1_000

const processes = new Processes()
const plan: MemberPlan = {
  pageCount: dataBytes / PAGE_BYTES,
  pageBytes: PAGE_BYTES,
  memoryBytes: Math.ceil(dataBytes * MEMORY_PER_DATA_BYTE) + CARTS_BYTES,
  thread: given.thread,
  persist: given.persist ? join(processes.directory, 'persist') : undefined
}
/** The running processes, oldest first. */
const members: Member[] = []
let confirmed: readonly string[] = []

const inMb = (bytes: number): string => `${Math.round(bytes / MB)} MB`
const secondsSince = (beganMs: number): string => `${((performance.now() - beganMs) / 1_000).toFixed(1)} s`
const oldest = (): Member => members[0] as Member

async function start(): Promise<void> {
  const { child } = await processes.program('repair-member', plan)
  const member: Member = new AskedProcess(child)
  members.push(member)
  await member.ask('ready')
}

async function leave(): Promise<void> {
  const beganMs = performance.now()
  const { bytes, remaining } = await oldest().ask('leave', deadlineMs)
  printLine(`  leave() has handed over ${inMb(bytes)} in ${secondsSince(beganMs)}; ${remaining.records} records remain`)
  await kill()
}

async function kill(): Promise<void> {
  await members.shift()?.kill()
}

async function untilSettled(): Promise<void> {
  const untilMs = performance.now() + SETTLE_MS_MAX
  while (!(await oldest().ask('isSettled', members.length))) {
    if (performance.now() > untilMs) throw new Error(`the backups were not complete within ${SETTLE_MS_MAX} ms`)
    await sleep(POLL_MS)
  }
}

/** Runs `event`, and measures the calls of `callers` until all backups are complete again. */
async function measure(title: string, callers: readonly Member[], event: () => Promise<void>): Promise<void> {
  printLine(`\n${title}`)
  await Promise.all(callers.map(caller => caller.ask('startTraffic')))
  await sleep(LEAD_IN_MS)
  const beganMs = performance.now()
  await event()
  await untilSettled()
  printLine(`  settled after ${secondsSince(beganMs)}`)

  const traffic = await Promise.all(callers.map(caller => caller.ask('stopTraffic')))
  confirmed = confirmed.concat(traffic.flatMap(each => each.confirmed))
  const peaks = await Promise.all(members.map(member => member.ask('peakRssBytes')))
  printLine(`  peak RSS so far: ${peaks.map(inMb).join(', ')}`)
  for (const kind of ['gets', 'sets'] as const) {
    const calls = traffic.map(each => each[kind])
    checkCalls(kind, calls)
  }
}

function checkCalls(kind: string, calls: readonly Calls[]): void {
  const latency = latencyOf(calls)
  const failures = failuresOf(calls)
  printLine(`  ${kind}: ${latencyText(latency)}`)
  checkLimit(`the slowest of the ${kind}`, latency.maxMs, CALL_MS_MAX, inMs)
  checkLimit(`failed ${kind}`, failures.length, 0)
  if (failures[0] !== undefined) printLine(`  the first failure: ${failures[0].what}`)
}

async function checkValues(title: string): Promise<void> {
  printLine(`\n${title}`)
  checkLimit(`missing values, of ${plan.pageCount}`, await oldest().ask('missingPages'), 0)
  checkLimit(`missing confirmed writes, of ${confirmed.length}`, await oldest().ask('missingCarts', confirmed), 0)
}

printLine(machineLine())
printLine(`${inMb(dataBytes)} of values in ${PROCESSES} processes, each with a memory of ${inMb(plan.memoryBytes)}`)
await Promise.all(Array.from({ length: PROCESSES }, start))
await untilSettled()
await oldest().ask('fill')
await untilSettled()

for (let i = 1; i <= replaceCount; i++) {
  await measure(`deploy ${i} of ${replaceCount}: a new process joins`, [...members], start)
  await measure(`deploy ${i} of ${replaceCount}: an old process leaves`, members.slice(1), leave)
}
await checkValues('after the deploy')

await measure('a process crashes', members.slice(1), kill)
await measure('a second process crashes, right after the repair', members.slice(1), kill)
await checkValues('after both crashes')

await processes.endAll()
reportLimits()
