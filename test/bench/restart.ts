/**
 * `npm run bench -- restart` kills all processes of a mesh with 200,000 values, starts them again, and tells what has come
 * back from their disks (`persist`). Then it compares what a `set` costs with and without it. Each figure is printed with
 * its limit, and the exit code is 1 if one is missed.
 *
 *     npm run bench -- restart --keys 50000 --members 3
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { commandLine, exitOnSignals, numberOption } from '../support/command-line.ts'
import { checkLimit, reportLimits } from './bounds.ts'
import { Crew, type CrewMember, keysOf } from './crew/crew.ts'
import { inMs } from './latency.ts'
import { printLine } from './report.ts'
import { interleaved, quantile, ratioOf } from './rounds.ts'

const USAGE = 'Known are --keys N (200000) and --members N (5).'
const options = commandLine(
  { keys: { type: 'string', default: '200000' }, members: { type: 'string', default: '5' } },
  USAGE
)
const keys = keysOf(numberOption('keys', options.keys, { min: 1, max: 10_000_000 }, USAGE))
const members = numberOption('members', options.members, { min: 1, max: 50 }, USAGE)
/** Values with their key and the frame of MessagePack have about 300 bytes. */
const VALUE_BYTES = 250
/** Writes that are older than this must come back. */
const WRITTEN_MS = 1_100
const PLAN = { name: 'restart', backups: 1, valueBytes: VALUE_BYTES } as const
const FILL_ROUNDS_MAX = 10
const ROUNDS = 5
const CALLS = 60_000
const HURRIED_KEYS = 20_000
const inTimes = (ratio: number): string => `${ratio.toFixed(2)} times`
exitOnSignals()

interface Cost {
  readonly setUs: number
  readonly p99Ms: number
}

/** If the machine is busy, a member may load a value without storing it. Such a value cannot come back. */
async function fillAll(crew: Crew): Promise<void> {
  await crew.fill(keys)
  for (let rounds = 0; rounds < FILL_ROUNDS_MAX; rounds++) {
    await crew.find(keys)
    if (crew.originCalls.length === 0) return
    crew.originCalls.length = 0
  }
  throw new Error(
    `after ${FILL_ROUNDS_MAX} rounds, the mesh still lacks values; run this on a machine that is less busy`
  )
}

/** All processes are killed, and start again. */
async function comeBack(persist: string): Promise<void> {
  const crew = await Crew.open(members, { ...PLAN, persist })
  await fillAll(crew)
  await sleep(WRITTEN_MS)
  await Promise.all(crew.members.map(member => crew.remove(member)))
  const beganMs = performance.now()
  const since = (): number => Math.round(performance.now() - beganMs)
  const startedMs = await Promise.all(
    Array.from({ length: members }, (_, i) => i).map(async i => {
      const member = crew.start()
      // The first answer comes when the program has started.
      await member.ask('warnings')
      const upMs = since()
      await member.ask('create', crew.plan)
      crew.members.push(member)
      const { wrong, failed } = await member.ask('find', [keys[i % keys.length] as string])
      if (wrong.length + failed.length > 0)
        throw new Error(`the first read of process ${i} failed: ${[...wrong, ...failed]}`)
      return { upMs, readMs: since() }
    })
  )
  const lastUpMs = Math.max(...startedMs.map(({ upMs }) => upMs))
  const lastReadMs = Math.max(...startedMs.map(({ readMs }) => readMs))
  printLine(`the last of ${members} programs has started after ${inMs(lastUpMs)}`)
  checkLimit('from then until each of them has answered a read', lastReadMs - lastUpMs, 2_000, inMs)
  await crew.untilInSync()
  checkLimit('all records are in their places', since(), 10_000, inMs)
  await crew.find(keys)
  checkLimit(
    `values that did not come back, of ${keys.length}`,
    new Set(crew.originCalls.map(({ key }) => key)).size,
    0
  )
  await crew.end()
}

/** The CPU time of a `set`, in both processes together, and the slow reads beside it. */
async function costOf(persist: string | undefined): Promise<Cost> {
  const crew = await Crew.open(2, { ...PLAN, ...(persist && { persist }) })
  const [caller] = crew.members as [CrewMember]
  const spentMs = async (): Promise<number> => {
    const each = await Promise.all(crew.members.map(member => member.ask('cpuMs')))
    return each.reduce((sum, ms) => sum + ms, 0)
  }
  await caller.ask('hurry', keys.slice(0, HURRIED_KEYS), CALLS, 0)
  const beforeMs = await spentMs()
  await caller.ask('hurry', keys.slice(0, HURRIED_KEYS), CALLS, 0)
  const setUs = ((await spentMs()) - beforeMs) / (CALLS / 1_000)
  const times = await caller.ask('hurry', keys.slice(0, HURRIED_KEYS), CALLS, 0.8)
  await crew.end()
  return { setUs, p99Ms: quantile(Float64Array.from(times), 0.99) }
}

async function price(persist: string): Promise<void> {
  const results = await interleaved(['memory', 'disk'], ROUNDS, name => costOf(name === 'disk' ? persist : undefined))
  const ratio = (figure: keyof Cost): number => {
    const [memory = [], disk = []] = ['memory', 'disk'].map(name => results.get(name)?.map(cost => cost[figure]))
    return ratioOf(disk, memory)
  }
  printLine(`\nthe price of persist, as ratios in ${ROUNDS} pairs`)
  checkLimit('CPU time of a set', ratio('setUs'), 1.25, inTimes)
  checkLimit('p99 of reads beside writes', ratio('p99Ms'), 1.3, inTimes)
}

const folder = mkdtempSync(join(tmpdir(), 'cachemesh-restart-'))
process.once('exit', () => rmSync(folder, { recursive: true, force: true }))
await comeBack(join(folder, 'all'))
await price(join(folder, 'price'))
reportLimits()
