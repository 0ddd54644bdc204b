/**
 * `npm run bench -- days` checks whether a mesh of real processes keeps its promises on an ordinary day. Each figure is
 * printed with its limit, and the exit code is 1 if one is missed.
 *
 *     npm run bench -- days                            all parts, one round each
 *     npm run bench -- days --only join --tries 100
 *     npm run bench -- days --only zones --tries 10
 *
 *     join      a fourth process joins on a busy machine, changes a cart and reads all keys
 *     zones     two members join in a second zone, and the last one is killed
 *     blocked   one of three has a blocked event loop for 3 s
 *     frozen    one of three is stopped with SIGSTOP for 6 s
 *     power     the host of one of three loses its power (needs root and iproute2)
 *     path      two of three cannot reach each other (needs root and iproute2)
 *     mistakes  another secret, no secret, another name, or no member at the seed address
 *
 * In the parts from `blocked` to `path`, healthy processes read 1,000 keys that no member has. The origin takes 5 ms.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { availableParallelism, loadavg } from 'node:os'
import { commandLine, exitOnSignals, numberOption, refuse } from '../support/command-line.ts'
import { checkLimit, reportLimits } from './bounds.ts'
import { type Joined, joined, lastKilled, three } from './crew/joins.ts'
import { coldReads, TROUBLES, type Trouble, whyNot } from './crew/troubles.ts'
import { inMs, latencyText } from './latency.ts'
import { mistakesTold } from './mistakes.ts'
import { printLine } from './report.ts'

const CARTS = 1_000
const COLD_READS = 1_000
/** Reads run for this long first, because V8 still compiles the code of a new process. */
const REST_MS = 5_000
const BUSY_PER_CORE = 4
const WARNING_MS_MAX = 5_000
const EXAMPLES = 3
/** Computes until its parent exits or kills it. */
const BUSY = 'const parent = process.ppid; while (process.ppid === parent) for (let i = 0; i < 1e7; i++);'

const parts: Readonly<Record<string, () => Promise<void>>> = {
  join,
  zones,
  ...Object.fromEntries(TROUBLES.map(trouble => [trouble, () => cold(trouble)])),
  mistakes
}
const USAGE = `Usage: npm run bench -- days [--tries N] [--only PART[,PART]]   Parts: ${Object.keys(parts).join(', ')}`
const options = commandLine(
  { tries: { type: 'string', default: '1' }, only: { type: 'string', default: Object.keys(parts).join(',') } },
  USAGE
)
const tries = numberOption('tries', options.tries, { min: 1, max: 1_000 }, USAGE)
const names = options.only.split(',')
for (const name of names) if (!(name in parts)) refuse(`Unknown part '${name}'.\n${USAGE}`)

async function join(): Promise<void> {
  const crew = await three()
  const busy = keepBusy()
  const joins: Joined[] = []
  const failed: string[] = []
  try {
    for (let i = 0; i < tries; i++) {
      await joined(crew, `cart ${i}`).then(
        each => joins.push(each),
        error => failed.push(String(error))
      )
    }
    printLine(`\njoin: ${tries} times on a busy machine, load ${loadavg()[0]?.toFixed(1)}`)
  } finally {
    for (const each of busy) each.kill('SIGKILL')
    await crew.end()
  }
  checkLimit('processes that found no other member', joins.filter(({ alone }) => alone).length, 0)
  const loadedAgain = joins.flatMap(each => each.loadedAgain)
  checkNone('keys loaded again', loadedAgain)
  const lostUpdates = joins.flatMap(each => each.lostUpdates)
  checkNone('lost updates', lostUpdates)
  checkNone('failed joins and reads', [...failed, ...joins.flatMap(({ failures }) => failures)])
}

function keepBusy(): ChildProcess[] {
  return Array.from({ length: BUSY_PER_CORE * availableParallelism() }, () =>
    spawn(process.execPath, ['-e', BUSY], { stdio: 'ignore' })
  )
}

async function zones(): Promise<void> {
  const lost: string[] = []
  for (let i = 0; i < tries; i++) lost.push(...(await lastKilled(CARTS)))
  printLine(`\nzones: ${tries} rounds of ${CARTS} values`)
  checkNone('lost values', lost)
}

async function cold(trouble: Trouble): Promise<void> {
  const reason = whyNot(trouble)
  if (reason !== undefined) return printLine(`\n${trouble}: NOT TRIED, ${reason}`)
  for (let i = 0; i < tries; i++) {
    const { atRest, during, failures } = await coldReads(trouble, COLD_READS, REST_MS)
    printLine(`\n${trouble}: ${latencyText(during)}; before: ${latencyText(atRest)}`)
    const examples = failures.map(({ what, tookMs }) => `after ${inMs(tookMs)}: ${what}`)
    checkNone(`failed of ${during.calls} reads`, examples)
    checkLimit('p99', during.p99Ms, 500, inMs)
  }
}

async function mistakes(): Promise<void> {
  for (let i = 0; i < tries; i++) {
    const sides = await mistakesTold()
    printLine(`\nmistakes: ${sides.length} members that must warn`)
    const late = sides.filter(({ afterMs = Number.POSITIVE_INFINITY }) => afterMs > WARNING_MS_MAX)
    const examples = late.map(({ what, heard }) => `${what}, warnings: ${heard.join('; ') || 'none'}`)
    checkNone(`not warned within ${WARNING_MS_MAX / 1_000} s`, examples)
  }
}

/** The list should be empty. Its first items are printed. */
function checkNone(label: string, items: readonly string[]): void {
  checkLimit(label, items.length, 0)
  for (const each of items.slice(0, EXAMPLES)) printLine(`          ${each.split('\n', 1)[0]}`)
}

exitOnSignals()
printLine(`Node ${process.version}, ${availableParallelism()} cores; load before: ${loadavg()[0]?.toFixed(2)}`)
for (const name of names) await parts[name]?.()
reportLimits()
