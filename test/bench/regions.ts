/**
 * `npm run bench -- regions` starts two regions of three processes each, 80 ms apart, and tells how long a change takes from
 * one to the other. Then it cuts the path, and compares what a `set` costs with and without regions. Each figure is printed
 * with its limit, and the exit code is 1 if one is missed.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { checkLimit, reportLimits } from './bounds.ts'
import { FarProxy } from './far-proxy.ts'
import { freePort, Processes, type Program } from './processes.ts'
import type { Moment, Order, RegionPlan } from './region-member.ts'
import { printLine } from './report.ts'
import { interleaved, quantile, ratioOf } from './rounds.ts'

const MEMBERS = 3
const ONE_WAY_MS = 80
const CHANGES = 1_000
const EVERY_MS = 5
const IDLE_MS = 20_000
const CUT_MS = 15_000
const ROUNDS = 5
const CALLS = 20_000
const ANSWER_MS_MAX = 120_000
const SECRET = 'the secret of this benchmark, which guards nothing'
const inMs = (ms: number): string => `${ms.toFixed(1)} ms`
const inTimes = (ratio: number): string => `${ratio.toFixed(2)} times`

const processes = new Processes()

interface TwoRegions {
  readonly eu: readonly Program<unknown>[]
  readonly us: readonly Program<unknown>[]
  readonly proxies: readonly FarProxy[]
}

async function start(areLinked: boolean): Promise<TwoRegions> {
  const proxies: FarProxy[] = []
  const portsOf = (): Promise<number[]> => Promise.all(Array.from({ length: MEMBERS }, () => freePort()))
  const ports = { eu: await portsOf(), us: await portsOf() }
  const farOf = async (region: 'eu' | 'us'): Promise<string[] | undefined> => {
    if (!areLinked) return undefined
    const its = await Promise.all(
      ports[region].map(port => FarProxy.to(port, deliver => setTimeout(deliver, ONE_WAY_MS)))
    )
    proxies.push(...its)
    return its.map(({ address }) => address)
  }
  const startRegion = async (region: 'eu' | 'us'): Promise<Program<unknown>[]> => {
    const far = await farOf(region === 'eu' ? 'us' : 'eu')
    const near = ports[region].map(port => `127.0.0.1:${port}`)
    const plans = near.map((listen): RegionPlan => ({ secret: SECRET, listen, near, far, region }))
    return Promise.all(plans.map(plan => processes.program('region-member', plan)))
  }
  const [eu, us] = await Promise.all([startRegion('eu'), startRegion('us')])
  return { eu, us, proxies }
}

function ask<A>(member: Program<unknown> | undefined, order: Order): Promise<A> {
  return (member as Program<unknown>).ask<A>(order, ANSWER_MS_MAX)
}

async function heardIn(region: readonly Program<unknown>[]): Promise<ReadonlyMap<string, number>> {
  const heard = await Promise.all(region.map(member => ask<Moment[]>(member, { heard: true })))
  return new Map(heard.flat())
}

function keysFor(purpose: string, count: number): string[] {
  return Array.from({ length: count }, (_, i) => `${purpose}${i}`)
}

async function measureChanges({ eu, us }: TwoRegions): Promise<void> {
  const written = await ask<Moment[]>(eu[0], { write: keysFor('a', CHANGES), everyMs: EVERY_MS })
  await sleep(1_000)
  const heard = await heardIn(us)
  const lags = Float64Array.from(written, ([key, atMs]) => (heard.get(key) ?? Number.POSITIVE_INFINITY) - atMs)
  printLine(`a change until the other region has made it, ${ONE_WAY_MS} ms away`)
  checkLimit('p50', quantile(lags, 0.5), 100, inMs)
  checkLimit('p99', quantile(lags, 0.99), 300, inMs)
}

async function measureIdle({ proxies }: TwoRegions): Promise<void> {
  const bytes = (): number => proxies.reduce((sum, proxy) => sum + proxy.bytes, 0)
  const before = bytes()
  await sleep(IDLE_MS)
  const perSecond = (bytes() - before) / (IDLE_MS / 1_000) / (2 * MEMBERS)
  checkLimit('bytes between the regions, a second and member, without work', Math.round(perSecond), 100)
}

async function measureCut({ eu, us, proxies }: TwoRegions): Promise<void> {
  for (const proxy of proxies) proxy.isCut = true
  await sleep(CUT_MS)
  const keys = keysFor('c', CHANGES)
  const beganMs = performance.now()
  await ask(eu[0], { write: keys, everyMs: 0 })
  printLine(`\na cut of ${CUT_MS / 1_000} s`)
  checkLimit('a write meanwhile', (performance.now() - beganMs) / CHANGES, 10, inMs)
  await heardIn(us)
  for (const proxy of proxies) proxy.isCut = false
  const healedMs = performance.timeOrigin + performance.now()
  const heard = new Map<string, number>()
  while (keys.some(key => !heard.has(key)) && performance.timeOrigin + performance.now() < healedMs + 30_000) {
    await sleep(100)
    for (const [key, atMs] of await heardIn(us)) heard.set(key, atMs)
  }
  const lastMs = Math.max(...keys.map(key => heard.get(key) ?? Number.POSITIVE_INFINITY))
  checkLimit('all changes are there after its end', lastMs - healedMs, 5_000, inMs)
}

/** The CPU time of a `set`, in all processes of its region. */
async function costOf({ eu }: TwoRegions): Promise<number> {
  const spentMs = async (): Promise<number> => {
    const each = await Promise.all(eu.map(member => ask<number>(member, { cpuMs: true })))
    return each.reduce((sum, ms) => sum + ms, 0)
  }
  const before = await spentMs()
  await ask(eu[0], { writeMany: CALLS })
  return ((await spentMs()) - before) / (CALLS / 1_000)
}

async function measureCost(linked: TwoRegions): Promise<void> {
  const alone = await start(false)
  await Promise.all([linked, alone].map(costOf))
  const results = await interleaved(['alone', 'linked'], ROUNDS, name => costOf(name === 'alone' ? alone : linked))
  const [one = [], two = []] = ['alone', 'linked'].map(name => results.get(name))
  printLine(`\nthe price of regions, as a ratio in ${ROUNDS} pairs`)
  checkLimit('CPU time of a set in its region', ratioOf(two, one), 1.2, inTimes)
}

const linked = await start(true)
await sleep(3_000)
await measureChanges(linked)
await measureIdle(linked)
await measureCut(linked)
await measureCost(linked)
await processes.endAll()
for (const proxy of linked.proxies) proxy.end()
reportLimits()
