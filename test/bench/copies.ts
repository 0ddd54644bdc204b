/**
 * `npm run bench -- copies` shows what callers notice when processes are killed or stopped, or join. The mesh has
 * five real processes with `backups: 1` and 20,000 keys. Each figure is printed with its limit, and the exit code is 1
 * if one is missed. Reads are due at a fixed rate, and their time counts from that moment.
 *
 *     npm run bench -- copies                          everything, some minutes
 *     npm run bench -- copies --only kill --tries 5
 *
 * All processes share the cores of this machine with each other and with the callers.
 */
import { availableParallelism, loadavg } from 'node:os'
import { type CopyMember, Crew, keysOf } from '../e2e/copies/crew.ts'
import { inMs, type Latency, latencyText } from '../e2e/copies/figures.ts'
import { type Grown, grown, killed, type Losses, paused, restarted } from '../e2e/copies/scenarios.ts'
import { commandLine, exitOnSignals, namesOption, numberOption } from '../support/command-line.ts'
import { checkLimit, reportLimits } from './bounds.ts'
import { printLine } from './report.ts'
import { median } from './rounds.ts'

const MEMBERS = 5
const KEYS = 20_000
const STILL_MS = 6_000
const RESTARTS = 6
const DRAIN_MS_MAX = 20_000
/** Slow enough that the move takes seconds with values of `SLOW_VALUE_BYTES`. */
const SLOW_RATE_BYTES = 1024 ** 2
const SLOW_VALUE_BYTES = 1_000
/** The number of failures that are printed. */
const EXAMPLES = 3
const PLAN = { name: 'copies', backups: 1, valueBytes: 100 } as const

const PARTS = ['kill', 'pause', 'restart', 'grow'] as const
const USAGE =
  `Known are --tries N (processes to kill, 20), --reads N (a second in each process, 300) and --only NAME[,NAME] ` +
  `(${PARTS.join(', ')}).`
const text = { type: 'string' } as const
const options = commandLine(
  { tries: { ...text, default: '20' }, reads: { ...text, default: '300' }, only: text },
  USAGE
)
const tries = numberOption('tries', options.tries, { min: 1, max: 1_000 }, USAGE)
const readsPerSecond = numberOption('reads', options.reads, { min: 1, max: 5_000 }, USAGE)
const parts = namesOption('only', options.only, PARTS, USAGE)
exitOnSignals()
const keys = keysOf(KEYS)
/** Reads run for this long before anything happens, because V8 still compiles the code of a new process. */
const REST_MS = 10_000
const load = { keys, readsPerSecond, restMs: REST_MS }

function checkLosses({ failures, lost, originCalls }: Losses): void {
  checkLimit('failed reads', failures.length, 0)
  checkLimit('lost keys', lost.length, 0)
  checkLimit('origin calls', originCalls.length, 0)
  for (const { what, key, tookMs } of failures.slice(0, EXAMPLES))
    printLine(`          ${key} after ${inMs(tookMs)}: ${what}`)
  for (const lostKey of lost.slice(0, EXAMPLES)) printLine(`          lost: ${lostKey}`)
}

function sumOf(losses: readonly Losses[]): Losses {
  return {
    failures: losses.flatMap(each => each.failures),
    lost: losses.flatMap(each => each.lost),
    originCalls: losses.flatMap(each => each.originCalls)
  }
}

async function withCrew(members: number, planChanges: object, run: (crew: Crew) => Promise<void>): Promise<void> {
  const crew = await Crew.open(members, { ...PLAN, ...planChanges })
  try {
    await crew.fill(keys)
    await run(crew)
  } finally {
    await crew.end()
  }
}

const measures: Record<(typeof PARTS)[number], () => Promise<void>> = {
  kill: () =>
    withCrew(MEMBERS, {}, async crew => {
      printLine(
        `\nkill: one of ${MEMBERS} is killed with SIGKILL and replaced, ${tries} times; the reads of the next 2 s`
      )
      const kills = []
      for (let i = 1; i <= tries; i++) {
        const kill = await killed(crew, load)
        kills.push(kill)
        printLine(
          `  ${String(i).padStart(2)}  at rest p99 ${inMs(kill.atRest.p99Ms)}; after: ${latencyText(kill.after)}; ` +
            `failed ${kill.failures.length}, lost ${kill.lost.length}, origin calls ${kill.originCalls.length}; in sync after ${inMs(kill.syncMs)}`
        )
      }
      checkLosses(sumOf(kills))
      checkLimit('p99 of the worst try', worst(kills, 'p99Ms'), 100, inMs)
      checkLimit('slowest read of all', worst(kills, 'maxMs'), 1_000, inMs)
      printLine(`          p99, median of the tries: ${inMs(median(kills.map(each => each.after.p99Ms)))}`)
    }),
  pause: () =>
    withCrew(MEMBERS, {}, async crew => {
      printLine(`\nstill: one of ${MEMBERS} is stopped with SIGSTOP for ${STILL_MS / 1_000} s; the reads of the others`)
      const stall = await paused(crew, load, STILL_MS)
      printLine(`          at rest: ${latencyText(stall.atRest)}`)
      printLine(
        `          in the next 2 s: ${latencyText(stall.after)}; until all were in sync again: ${latencyText(stall.others)}`
      )
      checkLosses(stall)
      checkLimit('p99 in the next 2 s', stall.after.p99Ms, 250, inMs)
      printLine(
        `          in sync ${inMs(stall.syncMs)} after it continued; of its own reads ${stall.own.failures.length} failed, and ${stall.own.originCalls.length} called the origin`
      )
    }),
  restart: () =>
    withCrew(3, {}, async crew => {
      printLine(
        `\nrestart: each of 3 is killed with SIGKILL and replaced, ${RESTARTS} in all, the next as soon as all are in sync`
      )
      const restart = await restarted(crew, load, RESTARTS)
      checkLosses(restart)
      printLine(`          in sync after ${restart.syncMs.map(inMs).join(', ')}; reads: ${latencyText(restart.reads)}`)
    }),
  grow: async () => {
    await grow('without a limit', 3, {})
    await grow('with a limit', 1, { transferRate: `${SLOW_RATE_BYTES}b`, valueBytes: SLOW_VALUE_BYTES })
  }
}

async function grow(
  description: string,
  rounds: number,
  planChanges: { transferRate?: string; valueBytes?: number }
): Promise<void> {
  await withCrew(MEMBERS - 1, planChanges, async crew => {
    const limit = planChanges.transferRate === undefined ? '' : `, transferRate ${planChanges.transferRate}`
    printLine(`\ngrow, ${description}: from ${MEMBERS - 1} members to ${MEMBERS}${limit}, ${rounds} times`)
    const growths: Grown[] = []
    for (let i = 0; i < rounds; i++) {
      const growth = await grown(crew, load)
      growths.push(growth)
      printLine(`          at rest: ${latencyText(growth.atRest)}; during: ${latencyText(growth.during)}`)
      printLine(
        `          sent ${growth.sent} records; ${growth.rate.bytes} bytes by one member in ${inMs(growth.rate.tookMs)}; in sync after ${inMs(growth.syncMs)}`
      )
      if (i + 1 < rounds) await shrink(crew)
    }
    checkLosses(sumOf(growths))
    const most = (figure: (growth: Grown) => number): number => Math.max(...growths.map(figure))
    const usual = (figure: (growth: Grown) => number): number => median(growths.map(figure))
    const keysMoved = most(each => each.shareMoved * MEMBERS)
    checkLimit(`keys with another primary × ${MEMBERS}`, keysMoved, 1.15, ratio)
    const slowdown = usual(each => each.during.p99Ms / each.atRest.p99Ms)
    checkLimit('p99 during the move ÷ at rest, median', slowdown, 2, ratio)
    if (planChanges.transferRate === undefined) return
    checkLimit('bytes in any second ÷ limit', most(each => each.highest) / SLOW_RATE_BYTES, 1.1, ratio)
    checkLimit('limit ÷ bytes a second, median', SLOW_RATE_BYTES / usual(each => each.rate.average), 2, ratio)
  })
}

/** Removes the newest member again. */
async function shrink(crew: Crew): Promise<void> {
  const newest = crew.members.at(-1) as CopyMember
  await newest.ask('leave', DRAIN_MS_MAX)
  await crew.remove(newest)
  await crew.untilInSync()
}

function ratio(value: number): string {
  return value.toFixed(2)
}

function worst(kills: readonly { after: Latency }[], figure: 'p99Ms' | 'maxMs'): number {
  return Math.max(...kills.map(each => each.after[figure]))
}

printLine(`Node ${process.version}, ${availableParallelism()} cores; load before: ${loadavg()[0]?.toFixed(2)}`)
printLine(`${KEYS} keys, backups: 1, ${readsPerSecond} reads a second in each process, loopback.`)
for (const part of parts) await measures[part]()
reportLimits()
process.exit()
