/**
 * `npm run bench -- busy` shows what callers notice when the other processes of a mesh are busy with their own work. A
 * fourth process reads and writes the keys of three applications, whose main threads are blocked again and again. Their
 * keys are in the main threads, or in threads of their own. Redis is measured beside the same work.
 *
 * The caller keeps no near copies, so the figures are those of the reads that no copy can answer. The part `costs` shows
 * what the thread costs the application itself.
 *
 *     npm run bench -- busy                            everything, six minutes
 *     npm run bench -- busy --only get --rounds 3 --seconds 2
 */
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { commandLine, namesOption, numberOption } from '../support/command-line.ts'
import type { ApplicationPlan, Blocking, CallTimes, Started } from './busy-application.ts'
import type { Order, Slice } from './client.ts'
import type { ContenderPlan } from './contenders.ts'
import { isInstalled, Processes, type Program } from './processes.ts'
import { startRedis } from './redis-server.ts'
import { printLine } from './report.ts'
import { interleaved, median } from './rounds.ts'

const APPLICATIONS = 3
const CALL_EVERY_MS = 1
const WARM_UP_MS = 3_000
const STARTS = 9
const ANSWER_MS_MAX = 60_000
const IDLE: Blocking = { ms: 0, perSecond: 0 }
const WORKLOADS: Readonly<Record<string, Blocking>> = {
  idle: IDLE,
  'blocked for 30 ms, 5 times a second': { ms: 30, perSecond: 5 },
  'blocked for 100 ms, twice a second': { ms: 100, perSecond: 2 }
}

interface Contender {
  readonly client: Program<unknown>
  /** The applications that are busy while this contender is measured. */
  readonly applications: readonly Program<unknown>[]
}

const PARTS = ['get', 'set', 'costs'] as const
const USAGE = `Known are --rounds N (5), --seconds N (of a round, 3) and --only NAME[,NAME] (${PARTS.join(', ')}).`
const text = { type: 'string' } as const
const options = commandLine(
  { rounds: { ...text, default: '5' }, seconds: { ...text, default: '3' }, only: text },
  USAGE
)
const rounds = numberOption('rounds', options.rounds, { min: 1, max: 100 }, USAGE)
const roundMs = 1_000 * numberOption('seconds', options.seconds, { min: 1, max: 30 }, USAGE)
const parts = namesOption('only', options.only, PARTS, USAGE)

const processes = new Processes()
const secret = randomBytes(32).toString('hex')
const contenders: Record<string, Contender> = {
  'keys in the main thread': await mesh('main', false),
  'keys in their own thread': await mesh('thread', true)
}
if (isInstalled('redis-server')) {
  const { port } = await startRedis(processes)
  const { applications } = contenders['keys in the main thread'] as Contender
  contenders.Redis = { client: await client({ kind: 'redis', connection: { host: '127.0.0.1', port } }), applications }
}

printLine(
  `p99, p99.9 and slowest call in ms, a call every ${CALL_EVERY_MS} ms, medians of ${rounds} rounds of ${roundMs} ms`
)
for (const part of parts) await (part === 'costs' ? printCosts() : printLatencies(part))
await processes.endAll()
process.exit()

async function printLatencies(operation: 'get' | 'set'): Promise<void> {
  printLine(`\n${operation} of 1 KB, while the applications are …`)
  const names = Object.keys(contenders)
  const order = { do: 'run', operation, callers: 0, everyMs: CALL_EVERY_MS, ms: roundMs } as const
  for (const [workload, blocking] of Object.entries(WORKLOADS)) {
    const results = await interleaved(names, rounds, name => measure(contenders[name] as Contender, blocking, order))
    printLine(`  ${workload}`)
    for (const [name, slices] of results) printLine(`    ${name.padEnd(28)}${figures(slices)}`)
  }
}

async function printCosts(): Promise<void> {
  const names = Object.keys(contenders).slice(0, 2)
  const calls = await interleaved(names, rounds, name => {
    const [application] = (contenders[name] as Contender).applications as [Program<unknown>]
    return application.ask<CallTimes>({ measure: true }, ANSWER_MS_MAX)
  })
  const starts = await interleaved(names, STARTS, async name => {
    const plan = { name: `start ${name}`, secret, thread: name !== names[0], runningMembers: [] }
    const application = await processes.program<Started>('busy-application', plan satisfies ApplicationPlan)
    const started = await application.started
    await application.end()
    return started
  })
  printLine(
    '\nthe application itself: one get after the other, a remote and a local key; memory, and start of a member'
  )
  for (const name of names) {
    const of = <T>(results: ReadonlyMap<string, readonly T[]>, figure: (round: T) => number): string =>
      median((results.get(name) as readonly T[]).map(figure)).toFixed(0)
    const hasLocalKeys = calls.get(name)?.[0]?.localUs !== undefined
    const local = hasLocalKeys ? `${of(calls, each => each.localUs as number)} µs` : 'no local key'
    const times = `${of(calls, each => each.remoteUs)} µs, ${local}`
    printLine(
      `    ${name.padEnd(28)}${times}; ${of(starts, each => each.residentMb)} MB, ${of(starts, each => each.startedMs)} ms`
    )
  }
}

async function mesh(name: string, thread: boolean): Promise<Contender> {
  const applications: Program<Started>[] = []
  const addresses: string[] = []
  for (let i = 0; i < APPLICATIONS; i++) {
    const plan: ApplicationPlan = { name, secret, thread, runningMembers: [...addresses] }
    const application = await processes.program<Started>('busy-application', plan)
    applications.push(application)
    addresses.push(...(await application.started).addresses)
  }
  const plan = { kind: 'cachemesh', name, secret, dataMembers: addresses, backups: 1 } as const
  return { client: await client({ ...plan, cache: 'busy' }), applications }
}

async function client(plan: ContenderPlan): Promise<Program<unknown>> {
  const program = await processes.program('client', plan)
  await program.ask({ do: 'fill', keys: 1_000, value: 'product', bytes: 1_000 } satisfies Order, ANSWER_MS_MAX)
  await program.ask({ do: 'run', operation: 'get', callers: 64, ms: WARM_UP_MS } satisfies Order, ANSWER_MS_MAX)
  return program
}

async function measure({ client: caller, applications }: Contender, blocking: Blocking, order: Order): Promise<Slice> {
  for (const application of applications) {
    await application.ask(blocking, ANSWER_MS_MAX)
    // The applications block in turn. Otherwise a backup would always be busy together with its primary.
    if (blocking.perSecond > 0) await sleep(1_000 / blocking.perSecond / applications.length)
  }
  const { slice } = await caller.ask<{ slice: Slice }>(order, ANSWER_MS_MAX)
  for (const application of applications) await application.ask(IDLE, ANSWER_MS_MAX)
  return slice
}

function figures(slices: readonly Slice[]): string {
  const columns = (['p99Us', 'p999Us', 'slowestUs'] as const).map(figure => median(slices.map(slice => slice[figure])))
  return columns.map(us => (us / 1_000).toFixed(1).padStart(8)).join('')
}
