/**
 * Builds a sample of the whole mesh from the reports of all members. `Tallies` compares each report with the previous
 * one to compute rates.
 *
 * A member's counters disappear when it departs. Its last values stay in the totals, so that these never fall while the
 * dashboard runs.
 */
import {
  type CacheStats,
  type HealthCheck,
  type HotKey,
  type Member,
  type MemberStats,
  type Mesh,
  quantileMs
} from '../../index.ts'
import { type CacheModeState, modeStateOf } from '../shared/cache-mode.ts'
import { type QuorumState, quorumNotices, quorumOf } from '../shared/quorum.ts'

type Reads = CacheStats['reads']
type Source = keyof Reads

/** One member in a `Sample`. */
export interface MemberSample extends QuorumState {
  /** Its unique id in the mesh. */
  readonly id: string
  /** Its name for people, such as `'web-1[4711]'`. */
  readonly name: string
  /** The machine on which it runs. */
  readonly host: string
  /** True for the member that serves the dashboard. */
  readonly isSelf: boolean
  /** Its status, as in `mesh.members`. */
  readonly status: Member['status']
  /** 0 for a member that holds no keys. */
  readonly weight: number
  /** True if it has missed several samples, so that its metrics are outdated. */
  readonly isSilent: boolean
  /** True while its event loop is repeatedly blocked, as `straggler` in `mesh.members`. It may be silent too. */
  readonly isStraggler: boolean
  /** Its share of the keys, from 0 to 1. */
  readonly share: number
  /** Its reads since the previous sample, by the source of the answer. */
  readonly readsPerSecond: Reads
  /** Values it stores, backups included. */
  readonly records: number
  /** The memory that these values take. */
  readonly memoryBytes: number
  /** Bytes of its files. 0 without the option `persist`. */
  readonly diskBytes: number
  /** How far its files lag behind its memory. */
  readonly diskLagMs: number
  /** Values that it still has to fetch from other members after a rebalancing. */
  readonly arriving: number
  /** Popular values that it has yet to fetch for its near cache. */
  readonly refilling: number
  /** Whether it could exit now without losing a value. */
  readonly safeToStop: HealthCheck
}

/** One cache in all members that run now, since they started. */
interface CacheSample
  extends CacheModeState,
    Pick<CacheStats, 'bytes' | 'valuesWithoutBackup' | 'savedTimeMs' | 'reloadTimeMs'> {
  readonly name: string
  /** Null if there were no reads. */
  readonly hitRatio: number | null
  /** The time of all loads, including the reloads. */
  readonly loadTimeMs: number
}

interface Lag {
  readonly name: string
  readonly lagMs: number
}

/** A snapshot of the whole mesh, as the dashboard shows it. */
export interface Sample {
  /** When the sample was taken, comparable with `Date.now()`. */
  readonly at: number
  /** The name of the mesh. */
  readonly mesh: string
  /** One entry for each member. */
  readonly members: readonly MemberSample[]
  /** Says in words which members have no quorum, or cannot reach the witness. Usually empty. */
  readonly notices: readonly string[]
  /** The reads and the calls of the origin since the members started. */
  readonly total: {
    readonly reads: Reads
    readonly originCalls: number
    /** Calls of a loader that threw or took too long. */
    readonly originCallsFailed: number
    readonly originCallsSaved: number
  }
  /** The same as rates since the previous sample. All are 0 in the first one. */
  readonly perSecond: { readonly reads: Reads; readonly originCalls: number }
  /** The share of the reads since the sample before that a stored value answered. Null if there were no reads. */
  readonly hitRatio: number | null
  /** How long reads from other members took since the sample before. Null if there were none. */
  readonly remoteReads: { readonly p50Ms: number; readonly p99Ms: number } | null
  /** The memory that the values of all members take. */
  readonly memoryBytes: number
  /** The sum of the members' memory limits. */
  readonly memoryLimitBytes: number
  /** The caches of the application that a member has declared or has records of. */
  readonly caches: readonly CacheSample[]
  /** The other regions, and how far they lag behind the changes here. */
  readonly regions: readonly Lag[]
  /** The databases whose changes the mesh follows, and how far it lags behind them. */
  readonly origins: readonly Lag[]
  /** The keys that members read most from each other. */
  readonly hotKeys: readonly (Omit<HotKey, 'bytesPerSecond'> & { readonly member: string })[]
}

const HOT_KEYS_MAX = 8
const DEPARTED_MAX = 1_000
/** Number of samples that a busy member may miss before it is shown as silent. */
const MISSED_MAX = 1
/** The requests that read values from another member. */
const READ_REQUESTS = ['read', 'readMany', 'readBackup']
const NO_READS: Reads = { near: 0, local: 0, primary: 0, backup: 0, stale: 0, load: 0, miss: 0, failed: 0 }
const SOURCES = Object.keys(NO_READS) as readonly Source[]

/** The counters of one member, or of several. */
interface Tally {
  readonly reads: Reads
  /** Answered reads of caches with a loader. */
  readonly originReads: number
  readonly originCalls: number
  readonly originCallsFailed: number
  /** Reads from other members, by their duration. */
  readonly readBuckets: readonly number[]
  /** Records fetched from other members. */
  readonly moved: number
}

const NOTHING: Tally = {
  reads: NO_READS,
  originReads: 0,
  originCalls: 0,
  originCallsFailed: 0,
  readBuckets: [],
  moved: 0
}

interface Known {
  readonly report: MemberStats
  readonly tally: Tally
  /** The number of samples that the member has missed since this report. */
  readonly missed: number
}

export class Tallies {
  #known: ReadonlyMap<string, Known> = new Map()
  /** A departed member may come back with the same counters, which must not count twice. */
  readonly #departed = new Map<string, Tally>()
  #forgotten = NOTHING
  #sampledAtMs: number | undefined
  /** Records that members have fetched from each other since the sample before. */
  moved = 0

  /** `nowMs` comes from a clock that only goes forward. */
  sample(mesh: Pick<Mesh, 'name' | 'members'>, reports: readonly MemberStats[], at: number, nowMs: number): Sample {
    const { members } = mesh
    const fresh = new Map(reports.map(report => [report.member, { report, tally: tallyOf(report), missed: 0 }]))
    const known = new Map(members.flatMap(({ id }) => entryOf(id, fresh.get(id) ?? older(this.#known.get(id)))))
    this.#noteDeparted(known)
    const seconds = Math.max(nowMs - (this.#sampledAtMs ?? nowMs), 1) / 1_000
    const steps = new Map([...known].map(([id, { tally }]) => [id, stepOf(tally, this.#known.get(id)?.tally)]))
    const step = sumOf([...steps.values()])
    const total = sumOf([this.#forgotten, ...this.#departed.values(), ...[...known.values()].map(({ tally }) => tally)])
    this.#known = known
    this.#sampledAtMs = nowMs
    this.moved = step.moved
    const partitions = sum([...known.values()], ({ report }) => report.stats.primaryPartitions)
    const samples = members.map(member => ({
      id: member.id,
      name: member.name,
      host: member.host,
      isSelf: member.self,
      status: member.status,
      weight: member.weight,
      isSilent: (known.get(member.id)?.missed ?? 0) > MISSED_MAX,
      isStraggler: member.straggler,
      readsPerSecond: perSecond(steps.get(member.id)?.reads, seconds),
      ...quorumOf(known.get(member.id)?.report),
      ...stateOf(known.get(member.id)?.report, partitions)
    }))
    return {
      at,
      mesh: mesh.name,
      members: samples,
      notices: quorumNotices(samples).map(sentences => sentences.join(' ')),
      total: {
        reads: total.reads,
        originCalls: total.originCalls,
        originCallsFailed: total.originCallsFailed,
        originCallsSaved: savedBy(total)
      },
      perSecond: { reads: perSecond(step.reads, seconds), originCalls: rounded(step.originCalls / seconds) },
      ...ratiosOf(step),
      ...contentsOf(members, [...known.values()])
    }
  }

  #noteDeparted(known: ReadonlyMap<string, Known>): void {
    for (const [id, { tally }] of this.#known) this.#departed.set(id, tally)
    for (const id of known.keys()) this.#departed.delete(id)
    for (const [id, tally] of [...this.#departed].slice(0, -DEPARTED_MAX)) {
      this.#forgotten = sumOf([this.#forgotten, tally])
      this.#departed.delete(id)
    }
  }
}

function entryOf(id: string, known: Known | undefined): [string, Known][] {
  return known === undefined ? [] : [[id, known]]
}

function older(known: Known | undefined): Known | undefined {
  return known && { ...known, missed: known.missed + 1 }
}

function tallyOf({ caches, calls, stats }: MemberStats): Tally {
  const all = Object.entries(caches).flatMap(([name, cache]) => (isInternal(name) ? [] : [cache]))
  return {
    reads: sumOfReads(all.map(({ reads }) => reads)),
    originReads: sum(all, ({ hasLoader, reads }) => (hasLoader ? answeredOf(reads) : 0)),
    originCalls: sum(all, originCallsOf),
    originCallsFailed: sum(all, ({ loads }) => sum(Object.values(loads), ({ failed, timeout }) => failed + timeout)),
    readBuckets: sumOfBuckets(READ_REQUESTS.map(request => calls[request]?.buckets ?? [])),
    moved: stats.recordsPulledTotal + stats.recordsPushedTotal
  }
}

/** Integrations keep their own state in such caches. Their reads are not those of the application. */
function isInternal(cache: string): boolean {
  return cache.startsWith('cachemesh/')
}

/** A refused load has not reached the origin. */
function originCallsOf({ loads }: CacheStats): number {
  return sum(Object.values(loads), results => sum(Object.values(results), count => count) - results.refused)
}

function answeredOf(reads: Reads): number {
  return sum(SOURCES, source => reads[source]) - reads.miss - reads.failed
}

/**
 * Without the cache, each of these reads would have called the origin. Callers that share a load count too, except for
 * one.
 */
function savedBy({ originReads, originCalls }: Tally): number {
  return Math.max(0, originReads - originCalls)
}

/**
 * The difference between two tallies of a member. It is zero for a new member, whose counts cover an unknown period.
 */
function stepOf(now: Tally, before: Tally = now): Tally {
  return {
    reads: eachSource(source => Math.max(0, now.reads[source] - before.reads[source])),
    originReads: Math.max(0, now.originReads - before.originReads),
    originCalls: Math.max(0, now.originCalls - before.originCalls),
    originCallsFailed: Math.max(0, now.originCallsFailed - before.originCallsFailed),
    readBuckets: now.readBuckets.map((count, i) => Math.max(0, count - (before.readBuckets[i] ?? 0))),
    moved: Math.max(0, now.moved - before.moved)
  }
}

function sumOf(tallies: readonly Tally[]): Tally {
  return {
    reads: sumOfReads(tallies.map(({ reads }) => reads)),
    originReads: sum(tallies, ({ originReads }) => originReads),
    originCalls: sum(tallies, ({ originCalls }) => originCalls),
    originCallsFailed: sum(tallies, ({ originCallsFailed }) => originCallsFailed),
    readBuckets: sumOfBuckets(tallies.map(({ readBuckets }) => readBuckets)),
    moved: sum(tallies, ({ moved }) => moved)
  }
}

function sumOfBuckets(histograms: readonly (readonly number[])[]): number[] {
  const length = Math.max(0, ...histograms.map(buckets => buckets.length))
  return Array.from({ length }, (_, i) => sum(histograms, buckets => buckets[i] ?? 0))
}

function stateOf(
  report: MemberStats | undefined,
  partitions: number
): Pick<
  MemberSample,
  'share' | 'records' | 'memoryBytes' | 'diskBytes' | 'diskLagMs' | 'arriving' | 'refilling' | 'safeToStop'
> {
  if (report === undefined) {
    const safeToStop = { ok: false, reasons: ['It has not told anything about itself yet.'] }
    return { share: 0, records: 0, memoryBytes: 0, diskBytes: 0, diskLagMs: 0, arriving: 0, refilling: 0, safeToStop }
  }
  const { primaryPartitions, records, memoryBytes, diskBytes, diskLagMs, partitionsToFetch: arriving } = report.stats
  const share = partitions === 0 ? 0 : primaryPartitions / partitions
  const refilling = report.stats.nearRefillsPending
  const { safeToStop } = report.health
  return { share, records, memoryBytes, diskBytes, diskLagMs, arriving, refilling, safeToStop }
}

function ratiosOf({ reads, readBuckets }: Tally): Pick<Sample, 'hitRatio' | 'remoteReads'> {
  const p50Ms = quantileMs(readBuckets, 0.5)
  const p99Ms = quantileMs(readBuckets, 0.99)
  return {
    hitRatio: hitRatioOf(reads),
    remoteReads: p50Ms === undefined || p99Ms === undefined ? null : { p50Ms, p99Ms }
  }
}

function hitRatioOf(reads: Reads): number | null {
  const all = sum(SOURCES, source => reads[source])
  return all === 0 ? null : 1 - (reads.load + reads.miss + reads.failed) / all
}

function cachesOf(reports: readonly MemberStats[]): CacheSample[] {
  const names = [...new Set(reports.flatMap(({ caches }) => Object.keys(caches)))].sort()
  return names
    .filter(name => !isInternal(name))
    .map(name => {
      const all = reports.flatMap(({ caches }) => (Object.hasOwn(caches, name) ? (caches[name] ?? []) : []))
      return {
        name,
        ...modeStateOf(all),
        hitRatio: hitRatioOf(sumOfReads(all.map(({ reads }) => reads))),
        bytes: sum(all, ({ bytes }) => bytes),
        valuesWithoutBackup: sum(all, ({ valuesWithoutBackup }) => valuesWithoutBackup),
        savedTimeMs: sum(all, ({ savedTimeMs }) => savedTimeMs),
        loadTimeMs: sum(all, ({ loadDurations }) => loadDurations.sumMs),
        reloadTimeMs: sum(all, ({ reloadTimeMs }) => reloadTimeMs)
      }
    })
}

function contentsOf(
  members: readonly Member[],
  known: readonly Known[]
): Pick<Sample, 'memoryBytes' | 'memoryLimitBytes' | 'caches' | 'regions' | 'origins' | 'hotKeys'> {
  const names = new Map(members.map(member => [member.id, member.name]))
  const hotKeys = known.flatMap(({ report }) =>
    report.hotKeys
      .filter(({ cache }) => !isInternal(cache))
      .map(({ cache, key, perSecond }) => {
        return { cache, key, perSecond: rounded(perSecond), member: names.get(report.member) ?? report.member }
      })
  )
  return {
    memoryBytes: sum(known, ({ report }) => report.stats.memoryBytes),
    memoryLimitBytes: sum(known, ({ report }) => report.stats.memoryLimitBytes),
    caches: cachesOf(known.map(({ report }) => report)),
    // Each member replicates its own changes to a region, so the region's lag is the highest one reported.
    regions: lagsOf(known, report => report.regions, Math.max),
    // One member reads the changes for all, and the others learn of its progress later. The lowest lag is the true one.
    origins: lagsOf(known, report => report.origins, Math.min),
    hotKeys: hotKeys.sort((a, b) => b.perSecond - a.perSecond).slice(0, HOT_KEYS_MAX)
  }
}

/** Members of other releases may lack these metrics. */
function lagsOf(
  known: readonly Known[],
  lagsIn: (report: MemberStats) => MemberStats['origins'] | undefined,
  choose: (...lags: readonly number[]) => number
): Lag[] {
  const lags = new Map<string, number>()
  for (const { report } of known)
    for (const [name, { lagMs }] of Object.entries(lagsIn(report) ?? {}))
      lags.set(name, choose(lagMs, lags.get(name) ?? lagMs))
  return [...lags].map(([name, lagMs]) => ({ name, lagMs }))
}

/** Members of other releases may lack a source. */
function sumOfReads(all: readonly Partial<Reads>[]): Reads {
  return eachSource(source => sum(all, reads => reads[source] ?? 0))
}

function perSecond(reads: Reads = NO_READS, seconds: number): Reads {
  return eachSource(source => rounded(reads[source] / seconds))
}

function eachSource(count: (source: Source) => number): Reads {
  return Object.fromEntries(SOURCES.map(source => [source, count(source)])) as Reads
}

function sum<T>(all: readonly T[], count: (one: T) => number): number {
  return all.reduce((total, one) => total + count(one), 0)
}

function rounded(rate: number): number {
  return Math.round(rate * 10) / 10
}
