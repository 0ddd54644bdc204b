/**
 * The metrics of `top` and `mode`, computed from snapshots of all members.
 *
 * The counters of a member are totals since its start. To get current rates, the latest snapshot is compared with one
 * from a few seconds ago. With a window of one second, the hit ratio of a quiet cache would fluctuate.
 */
import type { CacheStats, Health, Member, MemberStats, Mesh } from '../../index.ts'
import { type CacheModeState, modeStateOf } from '../shared/cache-mode.ts'
import { type QuorumState, quorumOf } from '../shared/quorum.ts'
import type { Call } from './call.ts'
import { othersIn, reportsOf } from './reports.ts'

/** The number of partitions in a mesh, which turns `primaryPartitions` into a share. */
const PARTITIONS = 4_096

/** All metrics of one moment. */
export interface Snapshot {
  readonly atMs: number
  readonly members: readonly Member[]
  readonly reports: ReadonlyMap<string, MemberStats>
}

export interface Rates {
  readonly readsPerSecond: number
  readonly loadsPerSecond: number
  /** The share of reads that a stored value answered. Null if there were no reads. */
  readonly hitRatio: number | null
}

export interface MemberRow extends Rates, QuorumState {
  readonly id: string
  readonly name: string
  readonly state: string
  readonly straggler: boolean
  /** The share of the keys whose primary is this member. */
  readonly keyShare: number
  readonly memoryBytes: number
  readonly memoryLimitBytes: number
  /** Bytes of its files. 0 without the option `persist`. */
  readonly diskBytes: number
  /** The `timeout` that its `leave` would need. */
  readonly leaveEstimateMs: number
  /** Undefined if the member does not answer. */
  readonly safeToStop: Health['safeToStop'] | undefined
}

export interface CacheRow extends Rates, CacheModeState {
  readonly name: string
  /** Backups included. */
  readonly records: number
  readonly bytes: number
}

export interface Overview {
  readonly members: readonly MemberRow[]
  readonly caches: readonly CacheRow[]
}

export async function snapshotOf(mesh: Mesh, call: Call): Promise<Snapshot> {
  const reports = await reportsOf(mesh, call)
  return { atMs: performance.now(), members: othersIn(mesh), reports }
}

/** The state of the latest snapshot, with the rates since the first one. */
export function overviewOf(snapshots: readonly Snapshot[]): Overview {
  const { members, reports } = snapshots.at(-1) as Snapshot
  const activities = members.flatMap(({ id }) => activitiesOf(id, snapshots))
  const cacheNames = new Set([...reports.values()].flatMap(({ caches }) => Object.keys(caches)))
  return {
    members: members.map(member => ({
      ...memberFacts(member, reports.get(member.id)),
      ...ratesOf(activities.filter(({ memberId }) => memberId === member.id))
    })),
    caches: [...cacheNames].sort().map(name => {
      const all = [...reports.values()].flatMap(({ caches }) => caches[name] ?? [])
      const rates = ratesOf(activities.filter(({ cacheName }) => cacheName === name))
      return { name, ...modeStateOf(all), ...rates, ...sizeOf(all) }
    })
  }
}

/** The work of the callers of one cache in one process, per second. */
interface Activity {
  readonly memberId: string
  readonly cacheName: string
  readonly reads: number
  readonly unanswered: number
  readonly loads: number
}

/** Compares the latest report of a member with its first one. A new member has only one report, and so no rates. */
function activitiesOf(memberId: string, snapshots: readonly Snapshot[]): Activity[] {
  const now = snapshots.at(-1) as Snapshot
  const before = snapshots.find(({ reports }) => reports.has(memberId)) ?? now
  const seconds = (now.atMs - before.atMs) / 1_000
  const latest = now.reports.get(memberId)
  if (seconds === 0 || latest === undefined) return []
  return Object.entries(latest.caches).map(([cacheName, stats]) => {
    const earlier = before.reports.get(memberId)?.caches[cacheName]
    const perSecond = (count: (of: CacheStats) => number): number =>
      (count(stats) - (earlier === undefined ? 0 : count(earlier))) / seconds
    return {
      memberId,
      cacheName,
      reads: perSecond(({ reads }) => sum(Object.values(reads))),
      unanswered: perSecond(({ reads }) => reads.load + reads.miss + reads.failed),
      loads: perSecond(({ loads }) => sum(Object.values(loads).flatMap(results => Object.values(results))))
    }
  })
}

function ratesOf(activities: readonly Activity[]): Rates {
  const readsPerSecond = sum(activities.map(({ reads }) => reads))
  const unanswered = sum(activities.map(activity => activity.unanswered))
  return {
    readsPerSecond,
    loadsPerSecond: sum(activities.map(({ loads }) => loads)),
    hitRatio: readsPerSecond === 0 ? null : 1 - unanswered / readsPerSecond
  }
}

function memberFacts(member: Member, report: MemberStats | undefined): Omit<MemberRow, keyof Rates> {
  const { primaryPartitions = 0, memoryBytes = 0, memoryLimitBytes = 0, diskBytes = 0 } = report?.stats ?? {}
  return {
    id: member.id,
    name: member.name,
    state: stateOf(member, report),
    straggler: member.straggler,
    ...quorumOf(report),
    keyShare: primaryPartitions / PARTITIONS,
    memoryBytes,
    memoryLimitBytes,
    diskBytes,
    leaveEstimateMs: report?.stats.leaveEstimateMs ?? 0,
    safeToStop: report?.health.safeToStop
  }
}

function stateOf({ status, straggler }: Member, report: MemberStats | undefined): string {
  if (status !== 'alive') return status
  if (!quorumOf(report).hasQuorum) return 'no quorum'
  return straggler ? 'straggler' : (report?.state ?? 'silent')
}

function sizeOf(stats: readonly CacheStats[]): Pick<CacheRow, 'records' | 'bytes'> {
  return { records: sum(stats.map(({ records }) => records)), bytes: sum(stats.map(({ bytes }) => bytes)) }
}

function sum(numbers: readonly number[]): number {
  return numbers.reduce((total, number) => total + number, 0)
}
