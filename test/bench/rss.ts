/**
 * Keeps two processes full, near copies included, and compares their highest RSS with the documented size of a
 * container. It exits with status 1 if a process has exceeded that size.
 *
 * Each phase replaces all values by those of another size or kind. A process keeps running from one phase to the next,
 * because a change of sizes is what fragments its memory.
 *
 *   --memory MB     the option `memory` (150)
 *   --thread        with `thread: true`
 *   --persist       with `persist`, in a temporary folder
 *   --only NAMES    some of the phases
 *   --rate MB       written each second by both processes together, at most (30)
 *   --minutes N     repeats the phases for so long (once)
 */
import { join } from 'node:path'
import { processBytes } from '../../lib/api/process-size.ts'
import { commandLine, namesOption, numberOption } from '../support/command-line.ts'
import { Processes } from './processes.ts'
import type { MemberPlan, Order, Phase, Started, Usage } from './rss-member.ts'

const MB = 1024 ** 2
const PROCESSES = 2
/** A phase writes this multiple of `memory`. With one backup, each process stores all of it. */
const TURNOVER = 1.5
const PHASE_MS_MAX = 3_600_000

const PHASES = {
  'small-buffers': { kind: 'buffers', fromBytes: 50, toBytes: 2_000 },
  'medium-buffers': { kind: 'buffers', fromBytes: 8_000, toBytes: 80_000 },
  'mixed-buffers': { kind: 'buffers', fromBytes: 200, toBytes: 300_000 },
  'large-buffers': { kind: 'buffers', fromBytes: 100_000, toBytes: 900_000 },
  'small-objects': { kind: 'objects', fromBytes: 50, toBytes: 2_000 },
  'mixed-objects': { kind: 'objects', fromBytes: 200, toBytes: 300_000 },
  'large-objects': { kind: 'objects', fromBytes: 100_000, toBytes: 900_000 }
} as const satisfies Record<string, Phase>

const NAMES = Object.keys(PHASES) as (keyof typeof PHASES)[]
const USAGE = `Known are --memory MB, --thread, --persist, --only NAME[,NAME] (${NAMES.join(', ')}), --rate MB and --minutes N.`

const given = commandLine(
  {
    memory: { type: 'string', default: '150' },
    thread: { type: 'boolean', default: false },
    persist: { type: 'boolean', default: false },
    only: { type: 'string' },
    rate: { type: 'string', default: '30' },
    minutes: { type: 'string', default: '0' }
  },
  USAGE
)
const bytesOption = (name: string, text: string): number => numberOption(name, text, { min: 1, max: 8_192 }, USAGE) * MB
const memoryBytes = bytesOption('memory', given.memory)
const bytesPerSecond = bytesOption('rate', given.rate) / PROCESSES
const minutes = numberOption('minutes', given.minutes, { min: 0, max: 1_440 }, USAGE)
const names = namesOption('only', given.only, NAMES, USAGE)

const processes = new Processes()
const { thread } = given
const persist = given.persist ? join(processes.directory, 'persist') : undefined
const plan: MemberPlan = { memoryBytes, thread, persist, members: thread ? 2 * PROCESSES : PROCESSES }
const allowedBytes = processBytes(plan)
const mb = (bytes: number): string => `${Math.round(bytes / MB)} MB`
const print = (line: string): boolean => process.stdout.write(`${line}\n`)

const members = await Promise.all(
  Array.from({ length: PROCESSES }, () => processes.program<Started>('rss-member', plan))
)
const starts = await Promise.all(members.map(member => member.started))
const emptyBytes = Math.max(...starts.map(start => start.emptyBytes))
const beganMs = performance.now()

/** Runs a phase in all processes, and returns the highest RSS so far. */
async function run(name: keyof typeof PHASES): Promise<number> {
  const order: Order = { ...PHASES[name], totalBytes: (memoryBytes * TURNOVER) / PROCESSES, bytesPerSecond }
  const usages = await Promise.all(members.map(member => member.ask<Usage>(order, PHASE_MS_MAX)))
  const most = (figure: keyof Usage): number => Math.max(...usages.map(usage => usage[figure]))
  const seconds = `${Math.round((performance.now() - beganMs) / 1_000)} s`.padStart(7)
  const now = `now ${mb(most('rssBytes'))}, with ${mb(most('heapBytes'))} of heap and ${mb(most('nearBytes'))} of near copies`
  const failed = most('failedCalls') === 0 ? '' : `; up to ${most('failedCalls')} calls of a process have failed`
  print(`${seconds}  ${name}  highest RSS ${mb(most('peakBytes'))}; ${now}${failed}`)
  return most('peakBytes')
}

let peakBytes = 0
for (let done = 0; done < names.length || performance.now() - beganMs < minutes * 60_000; done++)
  peakBytes = await run(names[done % names.length] as (typeof names)[number])
await processes.endAll()

const options = `memory ${mb(memoryBytes)}${thread ? ', thread' : ''}${given.persist ? ', persist' : ''}`
const growth = ((peakBytes - emptyBytes) / memoryBytes).toFixed(2)
print(`an empty process took ${mb(emptyBytes)}, and grew by ${growth} times memory`)
print(`${options}: the highest RSS was ${mb(peakBytes)}, and the formula allows ${mb(allowedBytes)}`)
process.exitCode = peakBytes <= allowedBytes ? 0 : 1
