/**
 * Scenarios for a mesh with backups. Members are killed, stall or join, while all members read. Each scenario returns
 * counts and times. The tests judge the counts, and `npm run bench -- copies` also judges the times.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { placed } from '../../support/placed.ts'
import type { CopyMember, Crew, OriginCall } from './crew.ts'
import { failuresOf, type Latency, latencyOf, type Rate, rateOf } from './figures.ts'
import { type Calls, type Failure, machineMs } from './load.ts'

/** Reads are measured for this time after the event. */
const AFTER_MS = 2_000
/** Reads at rest are those in this time before the event. */
const REST_MS_MAX = 4_000

export interface Losses {
  readonly failures: readonly Failure[]
  /** Keys whose value was wrong, missing or unreadable at the end. */
  readonly lost: readonly string[]
  readonly originCalls: readonly OriginCall[]
}

export interface Try extends Losses {
  readonly atRest: Latency
  readonly after: Latency
  /** The time until the mesh is in sync. It begins when the replacement has joined, or when the stall ends. */
  readonly syncMs: number
}

export interface LoadPlan {
  readonly keys: readonly string[]
  /** For each member. */
  readonly readsPerSecond: number
  /** The time of reads before the event. */
  readonly restMs: number
}

/** The oldest member is killed while all members read. Then a new one replaces it. */
export async function killed(crew: Crew, { keys, readsPerSecond, restMs }: LoadPlan): Promise<Try> {
  const began = crew.originCalls.length
  await crew.startReading(keys, readsPerSecond)
  await sleep(restMs)
  const killMs = machineMs()
  await crew.remove(crew.members[0] as CopyMember)
  await sleep(killMs + AFTER_MS - machineMs())
  const calls = await crew.stopReading()
  const lost = await lostOf(crew, keys)
  await crew.waitForMembers(crew.members.length)
  await crew.add()
  const syncMs = await crew.untilInSync()
  return { ...measured(crew, began, calls, killMs), lost, syncMs }
}

export interface Paused extends Try {
  /** The failures and the origin calls of the stalled member. It has no links when the stall ends. */
  readonly own: Pick<Losses, 'failures' | 'originCalls'>
  readonly others: Latency
}

/** The oldest member stalls for `stallMs`, with open sockets, while all members read. */
export async function paused(crew: Crew, { keys, readsPerSecond, restMs }: LoadPlan, stallMs: number): Promise<Paused> {
  const began = crew.originCalls.length
  const [stalled, ...others] = crew.members as [CopyMember, ...CopyMember[]]
  await crew.startReading(keys, readsPerSecond)
  await sleep(restMs)
  const stopMs = machineMs()
  stalled.pause()
  await sleep(stopMs + stallMs - machineMs())
  stalled.resume()
  const resumeMs = machineMs()
  const syncMs = await crew.untilInSync()
  await sleep(Math.max(0, resumeMs + AFTER_MS - machineMs()))
  const own = await stalled.ask('stopReading')
  const calls = await crew.stopReading(others)
  const lost = await lostOf(crew, keys)
  const result = measured(crew, began, calls, stopMs)
  const isOwn = ({ pid }: OriginCall): boolean => pid === stalled.pid
  return {
    ...result,
    originCalls: result.originCalls.filter(each => !isOwn(each)),
    others: latencyOf(calls, stopMs),
    own: { failures: failuresOf([own]), originCalls: result.originCalls.filter(isOwn) },
    lost,
    syncMs
  }
}

/**
 * Members are killed and replaced in turn, oldest first, while all members read. The next one is killed as soon as all
 * members say that they are in sync. If they say so too early, values are lost.
 */
export async function restarted(crew: Crew, { keys, readsPerSecond }: LoadPlan, kills: number): Promise<Restarted> {
  const began = crew.originCalls.length
  const load = (members: readonly CopyMember[]): Promise<unknown> =>
    Promise.all(members.map(member => member.ask('startReading', keys, readsPerSecond)))
  await load(crew.members)
  const syncMs: number[] = []
  for (let i = 0; i < kills; i++) {
    await crew.remove(crew.members[0] as CopyMember)
    const next = await crew.add()
    // A server takes requests only after `ready`. An earlier read may call the origin.
    await next.ask('ready', crew.members.length)
    await load([next])
    syncMs.push(await crew.untilInSync())
  }
  const calls = await crew.stopReading()
  const lost = await lostOf(crew, keys)
  return {
    reads: latencyOf(calls),
    failures: failuresOf(calls),
    originCalls: crew.originCalls.slice(began),
    lost,
    syncMs
  }
}

export interface Restarted extends Losses {
  readonly reads: Latency
  readonly syncMs: readonly number[]
}

export interface Grown extends Losses {
  readonly atRest: Latency
  readonly during: Latency
  /** The share of all keys that got a new primary. */
  readonly shareMoved: number
  /** The transfer rate of the member that sent the most bytes. */
  readonly rate: Rate
  /** The most bytes that a member fetched or sent within any second. */
  readonly highest: number
  /** The records that the others have sent. */
  readonly sent: number
  readonly syncMs: number
}

/** A new member joins while all members read. */
export async function grown(crew: Crew, { keys, readsPerSecond, restMs }: LoadPlan): Promise<Grown> {
  const began = crew.originCalls.length
  const before = await primariesOf(crew, keys)
  const oldMembers = [...crew.members]
  const sentBefore = await pushedBy(oldMembers)
  // A starting process keeps a core busy. So it starts before the reads are measured.
  const joiner = crew.start()
  await Promise.all(crew.members.map(member => member.ask('watchTransfers')))
  await crew.startReading(keys, readsPerSecond)
  await sleep(restMs)
  const joinMs = machineMs()
  await joiner.ask('create', crew.plan)
  crew.members.push(joiner)
  const syncMs = await crew.untilInSync()
  const overMs = machineMs()
  const calls = await crew.stopReading(oldMembers)
  const after = await primariesOf(crew, keys)
  const rates = await Promise.all(oldMembers.map(async member => rateOf(await member.ask('transfers'))))
  const [rate] = rates.sort((a, b) => b.bytes - a.bytes) as [Rate]
  const sent = await pushedBy(oldMembers)
  const lost = await lostOf(crew, keys)
  return {
    atRest: latencyOf(calls, joinMs - Math.min(restMs, REST_MS_MAX), joinMs),
    during: latencyOf(calls, joinMs, overMs),
    failures: failuresOf(calls),
    shareMoved: after.filter((primary, i) => primary !== before[i]).length / keys.length,
    rate,
    highest: Math.max(...rates.map(each => each.highest)),
    originCalls: crew.originCalls.slice(began),
    sent: sent - sentBefore,
    lost,
    syncMs
  }
}

async function pushedBy(members: readonly CopyMember[]): Promise<number> {
  const states = await Promise.all(members.map(member => member.ask('state')))
  return states.reduce((sum, { pushed }) => sum + pushed, 0)
}

function measured(crew: Crew, began: number, calls: readonly Calls[], atMs: number): Omit<Try, 'lost' | 'syncMs'> {
  return {
    atRest: latencyOf(calls, atMs - REST_MS_MAX, atMs),
    after: latencyOf(calls, atMs, atMs + AFTER_MS),
    failures: failuresOf(calls),
    originCalls: crew.originCalls.slice(began)
  }
}

async function lostOf(crew: Crew, keys: readonly string[]): Promise<string[]> {
  const { wrong, failed } = await crew.find(keys)
  return [...wrong, ...failed]
}

async function primariesOf(crew: Crew, keys: readonly string[]): Promise<string[]> {
  const seen = await (crew.members[0] as CopyMember).ask('members')
  return placed(crew.plan.name, seen, 'things', keys)
}
