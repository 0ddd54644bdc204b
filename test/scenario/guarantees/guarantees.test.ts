/**
 * The table "One fault at a time" of `lib/docs/concepts/consistency.md`, with one test for each row. A row injects its fault
 * under the workload, and names the harm that its cells admit. Any other harm fails the test.
 */
import { readFileSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster, ClusterOptions, CutKind } from '../../../lib/testing.ts'
import { keysOfFirstPartitions } from '../../support/placed.ts'
import { formed, mesh, times } from '../../support/scenario.ts'
import {
  BUSY_PARTITIONS,
  type Call,
  type Change,
  type Damage,
  declareCaches,
  declareProducts,
  describeCall,
  describeDamage,
  Workload,
  type WrongRead
} from './workload.ts'

/** When the fault began and ended. */
interface Period {
  readonly startMs: number
  readonly endMs: number
}

interface Fault extends Period {
  /** The members that had no quorum when it ended. */
  readonly withoutQuorum: readonly number[]
  /** The partitions whose primary and backup were both among them when it began. */
  readonly cutOffPartitions: readonly number[]
  /** The reads with a loader that were in flight when it began. */
  readonly openLoads: readonly Call[]
}

interface Row {
  /** The first cell. */
  readonly fault: string
  readonly inject: (t: Cluster, app: Workload) => Promise<void>
  /** Runs before the workload begins. */
  readonly prepare?: (t: Cluster) => Promise<void>
  /** Default: 3, each on its own machine. */
  readonly members?: number
  readonly options?: ClusterOptions['options']
  readonly witness?: true
  /** Seeds that have failed once. They run in addition to seed 1. */
  readonly moreSeeds?: readonly number[]
  /** It runs in `npm test`. */
  readonly isQuick?: true
  /** The damage that may remain after the fault. Default: none. */
  readonly mayRemain?: (damage: Damage, fault: Fault) => boolean
  /** Damage that the page warns of, and that this test must therefore show. */
  readonly shows?: Damage['kind']
  /** The wrong results that a read of a session may have. Default: none. */
  readonly mayRead?: (wrong: WrongRead, fault: Fault) => boolean
  /** The calls that may fail. Default: none. */
  readonly mayFail?: (call: Call, fault: Fault) => boolean
  /** The calls that may take longer than `waitMsMax`, up to their deadline. Default: none. */
  readonly mayBeSlow?: (call: Call, fault: Period, all: readonly Call[]) => boolean
  /** The longest that any other call may take, in virtual time. */
  readonly waitMsMax: number
}

/** A write reaches its backup within this time. */
const REPLICATION_MS = 20
/** Members have found each other again within this time after a split. */
const RECONNECT_MS = 5_000
/** The deadline of a call, and the way of its answer. */
const DEADLINE_MS = 5_100
/** A `get` with a loader waits about 150 ms for the mesh. */
const LOAD_MS_MAX = 200
/** It waits this much longer while its key moves. */
const MOVE_MS = 1_500
/** It waits up to 300 ms for a member that has just paused, and about as long for one that falls silent while it loads. */
const LOAD_AFTER_PAUSE_MS_MAX = 350
/** It waits this long for the load of another caller that is lost. */
const LOST_LOAD_MS_MAX = 4_000
/** A side notices within this time that it has no quorum. */
const UNNOTICED_MS = 2_500
const OVERLOADED = 'member-0'
const OVERLOADED_TURN_MS = 1_000
/** With such turns, the others know of a straggler within this time. */
const RECOGNITION_MS = 3_000

/** Two of five members are cut off, so some keys have no replica on the larger side. */
const SPLIT_WITH_WITNESS: Row = {
  fault: 'Split of up to an hour, with a `witness`',
  inject: t => splitWithQuorum(t, '80s', [0, 1], [2, 3, 4]),
  members: 5,
  witness: true,
  moreSeeds: [154_301_016_000_001, 154_502_002_000_001],
  mayRemain: wasAddedAtCut,
  mayRead: missesCutOffKey,
  mayFail: (call, fault) => lacksQuorum(call, fault) || isAddOfCutOffKey(call, fault),
  waitMsMax: DEADLINE_MS
}

const SPLIT_WITH_MIN_MEMBERS: Row = {
  fault: 'Split of up to an hour, with `minMembers` above half',
  inject: t => splitWithQuorum(t, '80s', [0, 1], [2, 3, 4]),
  members: 5,
  options: { minMembers: 3 },
  moreSeeds: [154_301_010_000_001, 154_701_014_000_001],
  mayRemain: (damage, fault) => wasAddedAtCut(damage, fault) || wasGivenUpAfter(60_000, damage, fault),
  shows: 'restarted',
  mayRead: missesCutOffKey,
  mayFail: (call, fault) => lacksQuorum(call, fault) || isAddOfCutOffKey(call, fault),
  waitMsMax: DEADLINE_MS
}

const ROWS: readonly Row[] = [
  { fault: 'Rolling deploy', inject: deploy, moreSeeds: [43_000_001], waitMsMax: 100 },
  { fault: 'A process crashes', inject: crash, isQuick: true, mayRemain: wasNotReplicated, waitMsMax: 1_000 },
  { fault: 'A process has a broken loader', inject: releaseBrokenLoader, waitMsMax: 100 },
  { fault: 'A process is overloaded', inject: overload, mayBeSlow: needsOverloaded, waitMsMax: 100 },
  {
    fault: 'A machine is lost',
    inject: loseMachine,
    moreSeeds: [154_502_016_000_001],
    members: 4,
    options: index => ({ host: index < 2 ? 'lost' : 'other' }),
    mayRemain: wasNotReplicated,
    waitMsMax: DEADLINE_MS
  },
  { fault: 'A process hangs', inject: hang, mayRemain: wasNotReplicated, waitMsMax: DEADLINE_MS },
  {
    fault: 'Split of up to a minute',
    inject: t => split(t, '55s'),
    moreSeeds: [154_301_006_000_001],
    mayRemain: lacksAddsOfOneSide,
    shows: 'lost',
    mayRead: isReadInSplit,
    mayFail: isAddInFirstMinute,
    waitMsMax: DEADLINE_MS
  },
  {
    fault: 'Split of over a minute',
    inject: t => split(t, '80s'),
    mayRemain: followsLongSplit,
    shows: 'restarted',
    mayRead: isReadInSplit,
    mayFail: isAddInFirstMinute,
    waitMsMax: DEADLINE_MS
  },
  {
    fault: 'Split of over an hour (`tombstoneTtl`)',
    inject: t => split(t, '70s'),
    options: { tombstoneTtl: '20s' },
    mayRemain: (damage, fault) => followsLongSplit(damage, fault) || followsExpiredTombstone(damage, fault),
    shows: 'lost',
    mayRead: ({ read, kind }, fault) => isInSplit(read, fault) || (kind === 'lost' && read.startMs > fault.endMs),
    mayFail: isAddInFirstMinute,
    waitMsMax: DEADLINE_MS
  },
  SPLIT_WITH_WITNESS,
  SPLIT_WITH_MIN_MEMBERS,
  { fault: 'The witness is down', inject: loseWitness, witness: true, waitMsMax: 100 },
  {
    fault: 'All processes stop',
    inject: killAndRestartAll,
    mayRemain: ({ kind }) => kind === 'lost' || kind === 'restarted',
    shows: 'restarted',
    mayRead: ({ kind }) => kind === 'lost',
    waitMsMax: 1_000
  },
  {
    fault: 'All processes stop, with `persist`',
    inject: killAndRestartAll,
    options: { persist: 'cache' },
    mayRemain: wasChangedInLastSecond,
    mayRead: wasChangedInLastSecond,
    waitMsMax: 1_000
  },
  {
    fault: 'Regions are cut apart',
    inject: t => split(t, '40s', [0, 1], [2, 3]),
    members: 4,
    options: index => ({ region: index < 2 ? 'eu' : 'us' }),
    // The table assumes that a cache does not evict during the cut.
    mayRemain: ({ cache, kind }) => cache === 'full' && kind === 'outdated',
    mayRead: isReadInSplit,
    waitMsMax: 100
  }
]

/** With much data, the new backups take several times as long as the deadline of a write. */
const CRASH_WITH_MUCH_DATA: Row = {
  fault: 'A process crashes',
  options: { memory: '256mb', transferRate: '2mb' },
  prepare: addBallast,
  inject: crashAndRepair,
  mayRemain: wasNotReplicated,
  waitMsMax: 1_000
}

/** Other cases that the rows about a quorum cover. */
const QUORUM_VARIANTS: Readonly<Record<string, Row>> = {
  'behind a firewall that rejects': {
    ...SPLIT_WITH_WITNESS,
    inject: t => splitWithQuorum(t, '20s', [0, 1], [2, 3, 4], 'refuse')
  },
  'in a mesh of two': { ...SPLIT_WITH_WITNESS, inject: t => splitWithQuorum(t, '20s', [0], [1]), members: 2 },
  'into two halves': { ...SPLIT_WITH_WITNESS, inject: t => splitWithQuorum(t, '20s', [0, 1], [2, 3]), members: 4 },
  'if connections are refused': {
    ...SPLIT_WITH_MIN_MEMBERS,
    inject: t => splitWithQuorum(t, '20s', [0, 1], [2, 3, 4], 'refuse'),
    // Only writes that depend on the old value wait until the smaller side has noticed the split.
    mayRemain: (damage, fault) =>
      wasAddedAtCut(damage, fault) || wasGivenUpAfter(damage.kind === 'restarted' ? UNNOTICED_MS : 0, damage, fault)
  },
  'that cuts off one process': {
    fault: SPLIT_WITH_MIN_MEMBERS.fault,
    inject: t => splitWithQuorum(t, '20s', [0], [1, 2]),
    options: { minMembers: 2 },
    mayRemain: wasAddedAtCut,
    mayFail: lacksQuorum,
    waitMsMax: DEADLINE_MS
  }
}

/** Seeds that have failed once with a variant. */
const VARIANT_SEEDS: Readonly<Record<string, readonly number[]>> = {
  'into two halves': [154_502_008_000_001],
  'if connections are refused': [154_502_007_000_001]
}

describe('one fault at a time', () => {
  it('has a test for each row of the page', () => {
    const page = readFileSync(new URL('../../../lib/docs/concepts/consistency.md', import.meta.url), 'utf8')
    const section = page.split(/^## /m).find(text => text.startsWith('One fault at a time')) ?? ''
    const faults = [...section.matchAll(/^\| \*\*(.+?)\*\* \|/gm)].map(([, fault]) => fault)
    expect(faults).toEqual(ROWS.map(({ fault }) => fault))
  })

  for (const row of ROWS)
    for (const seed of [1, ...(row.moreSeeds ?? [])])
      it(`${row.fault} (seed ${seed})`, { tags: row.isQuick ? [] : ['long'] }, () => check(row, seed))

  it('A process crashes, and the repair takes long', { tags: ['long'] }, () => check(CRASH_WITH_MUCH_DATA, 1))

  for (const [variant, row] of Object.entries(QUORUM_VARIANTS))
    for (const seed of [1, ...(VARIANT_SEEDS[variant] ?? [])])
      it(`${row.fault}, ${variant} (seed ${seed})`, { tags: ['long'] }, () => check(row, seed))
})

async function check(row: Row, seed: number): Promise<void> {
  const { members = 3, options = {}, witness = false, mayRemain, mayRead, mayFail, mayBeSlow } = row
  const t = await formed(members, { seed, newIds: true, options, witness, start: declareCaches })
  // A member is more patient with the others in its first 5 s.
  await t.run('5s')
  await row.prepare?.(t)
  const app = new Workload(t)
  await app.start()
  await t.run('2s')
  await app.burst()

  const startMs = t.now
  const replicas = times(BUSY_PARTITIONS, partition => t.partsOf(0).topology.replicasOf(partition, 1))
  const openLoads = app.calls.filter(({ operation, endMs }) => operation === 'load' && endMs === undefined)
  app.readClosely()
  await row.inject(t, app)
  app.readClosely()
  const withoutQuorum = [...app.serving].filter(index => !mesh(t, index).hasQuorum)
  const isCutOff = (id: string): boolean => withoutQuorum.some(index => mesh(t, index).id === id)
  const cutOffPartitions = replicas.flatMap((ids, partition) => (ids.every(isCutOff) ? [partition] : []))
  const fault = { startMs, endMs: t.now, withoutQuorum, cutOffPartitions, openLoads }
  await t.run('3s')
  app.stop()
  await t.run('10s')

  for (const index of app.serving) {
    expect(mesh(t, index).stats().partitionsWithoutBackup).toBe(0)
    const damage = await app.damageSeenBy(index)
    expect(damage.filter(each => !mayRemain?.(each, fault)).map(describeDamage)).toEqual([])
    if (row.shows) expect(damage.map(({ kind }) => kind)).toContain(row.shows)
  }
  const wrongReads = app.wrongReads.filter(wrong => !mayRead?.(wrong, fault))
  expect(wrongReads.map(wrong => `${describeCall(wrong.read)} saw ${describeDamage(wrong)}`)).toEqual([])
  const limitOf = (call: Call): number => {
    if (mayBeSlow?.(call, fault, app.calls)) return DEADLINE_MS
    if (call.operation !== 'load') return row.waitMsMax
    if (row.fault.startsWith('Split') && beganInHeal(call, fault)) return MOVE_MS + LOAD_MS_MAX
    if (sharesInterruptedLoad(call, fault)) return LOST_LOAD_MS_MAX
    // The primary of an open load may have replied that the key is being loaded.
    return openLoads.includes(call) || beganInQuorumCheck(call, fault) ? LOAD_AFTER_PAUSE_MS_MAX : LOAD_MS_MAX
  }
  const isLate = (call: Call): boolean => (call.endMs ?? t.now) - call.startMs > limitOf(call)
  expect(app.calls.filter(call => isLate(call) || (call.error && !mayFail?.(call, fault))).map(describeCall)).toEqual(
    []
  )
}

// ── faults ──

async function deploy(t: Cluster, app: Workload): Promise<void> {
  for (const index of [0, 1, 2]) {
    app.takeOut(index)
    await t.until(mesh(t, index).leave())
    t.restart(index)
    await t.run('3s')
    app.serving.add(index)
  }
}

async function crash(t: Cluster, app: Workload): Promise<void> {
  app.takeOut(0)
  t.crash(0)
  await t.run('1s')
}

/** Puts 3 MB into each partition of the workload, and narrows the links to 10 MB a second. */
async function addBallast(t: Cluster): Promise<void> {
  const keys = keysOfFirstPartitions('sim', namespaceOf('ballast', 1), 3_000, BUSY_PARTITIONS)
  const page = new Uint8Array(32 * 1024)
  const ballast = mesh(t, 1).cache('ballast', { ttl: '1h' })
  await t.until(ballast.setMany(keys.map(key => [key, page])))
  t.network.faults.bytesPerSecond = 10e6
}

async function crashAndRepair(t: Cluster, app: Workload): Promise<void> {
  await crash(t, app)
  await t.run(2 * DEADLINE_MS)
  expect(mesh(t, 1).stats().partitionsWithoutBackup + mesh(t, 2).stats().partitionsWithoutBackup).toBeGreaterThan(0)
  await t.run('15s')
}

async function releaseBrokenLoader(t: Cluster, app: Workload): Promise<void> {
  app.takeOut(0)
  await t.until(mesh(t, 0).leave())
  t.restart(0)
  declareProducts(mesh(t, 0), () => Promise.reject(new Error('column "colour" does not exist')))
  await t.run('10s')
}

async function loseMachine(t: Cluster, app: Workload): Promise<void> {
  app.takeOut(0, 1)
  t.losePower(0)
  await t.run('6s')
}

/** The process still gets its share of the requests. */
async function overload(t: Cluster, app: Workload): Promise<void> {
  t.slow(0, OVERLOADED_TURN_MS)
  await t.run(RECOGNITION_MS)
  // It is a straggler now, so these reads are held to the limits of the row.
  app.readClosely()
  await t.run('17s')
  t.slow(0, 0)
}

async function hang(t: Cluster, app: Workload): Promise<void> {
  app.takeOut(0)
  t.pause(0)
  await t.run('8s')
  t.resume(0)
  app.serving.add(0)
}

async function split(t: Cluster, duration: `${number}s`, one = [0], other = [1, 2]): Promise<void> {
  t.cut(one, other)
  await t.run(duration)
  t.heal()
}

/** One side loses its quorum: the smaller one, or either of two halves. */
async function splitWithQuorum(
  t: Cluster,
  duration: `${number}s`,
  smaller: number[],
  larger: number[],
  kind?: CutKind
): Promise<void> {
  t.cut(smaller, larger, kind)
  await t.run(duration)
  const withoutQuorum = [...smaller, ...larger].filter(index => !mesh(t, index).hasQuorum)
  expect(smaller.length === larger.length ? [smaller, larger] : [smaller]).toContainEqual(withoutQuorum)
  t.heal()
}

/** A row expires after 10 s without a renewal. Both the outage and the time after it are longer than that. */
async function loseWitness(t: Cluster): Promise<void> {
  t.cutWitness()
  await t.run('30s')
  expect(t.meshes.map(member => member.stats().witnessUnreachable)).toEqual([1, 1, 1])
  t.healWitness()
  await t.run('20s')
}

async function killAndRestartAll(t: Cluster, app: Workload): Promise<void> {
  app.takeOut(0, 1, 2)
  for (const index of [0, 1, 2]) t.crash(index)
  await t.run('5s')
  for (const index of [0, 1, 2]) t.restart(index)
  await t.until(Promise.all(t.meshes.map(member => member.ready())))
  for (const index of [0, 1, 2]) app.serving.add(index)
}

// ── what the cells admit ──

/** Only counters do not wait for their backups. */
function wasNotReplicated({ cache, kind, changes }: Damage, fault: Period): boolean {
  if (cache !== 'counts' || kind !== 'lost') return false
  return changes.some(({ startMs }) => Math.abs(startMs - fault.startMs) <= REPLICATION_MS)
}

/** A backup can vouch for a value, but only the primary can tell that there is none. */
function needsOverloaded(call: Call, fault: Period, all: readonly Call[]): boolean {
  const { operation, by, replicas = [], isHit, startMs } = call
  if (!beganIn(call, { ...fault, startMs: fault.startMs - REPLICATION_MS })) return false
  if (by === 0 || operation === 'invalidateTag') return true
  const isRecognized = startMs >= fault.startMs + RECOGNITION_MS
  if (operation === 'load') return !isRecognized
  if (operation !== 'get') return replicas.includes(OVERLOADED)
  return replicas[0] === OVERLOADED && (!isRecognized || !isHit || isAheadOfBackup(call, all))
}

/**
 * A backup does not answer a process that has seen a later change of the partition (requests.md Q6). An `add` or a
 * `touch` does not wait for the backup, which may get it only in the next turn of the primary.
 */
function isAheadOfBackup(read: Call, all: readonly Call[]): boolean {
  const lastTurn = { startMs: read.startMs - OVERLOADED_TURN_MS, endMs: read.startMs }
  return all
    .filter(({ operation }) => operation === 'add' || operation === 'touch')
    .filter(({ by, partition }) => by === read.by && partition === read.partition)
    .some(({ endMs }) => endMs !== undefined && lastTurn.startMs <= endMs && endMs <= lastTurn.endMs)
}

/** An add does not wait for its backup, and a side accepts calls until it notices that it has no quorum. */
function wasAddedAtCut(damage: Damage, fault: Fault): boolean {
  if (damage.cache !== 'counts' || damage.kind !== 'lost') return false
  const unnoticed = { startMs: fault.startMs - REPLICATION_MS, endMs: fault.startMs + UNNOTICED_MS }
  return (
    wasNotReplicated(damage, fault) || damage.changes.some(add => lacksQuorum(add, fault) && beganIn(add, unnoticed))
  )
}

function lacksQuorum(call: Call, fault: Fault): boolean {
  return call.operation !== 'load' && fault.withoutQuorum.includes(call.by) && isInSplit(call, fault)
}

function isOfCutOffKey(call: Call, fault: Fault): boolean {
  return call.partition !== undefined && fault.cutOffPartitions.includes(call.partition) && isInSplit(call, fault)
}

function isAddOfCutOffKey(call: Call, fault: Fault): boolean {
  return call.operation === 'add' && isOfCutOffKey(call, fault)
}

function missesCutOffKey({ read, kind }: WrongRead, fault: Fault): boolean {
  return kind === 'lost' && isOfCutOffKey(read, fault)
}

/**
 * Without a witness, the larger side gives up on the keys that only the smaller one holds. That includes the value of a
 * write that failed there, because it could not reach its backup on the larger side.
 */
function wasGivenUpAfter(ms: number, { kind, found, changes }: Damage, fault: Fault): boolean {
  const late = changes.filter(change => isInSplit(change, fault) && (change.endMs ?? 0) >= fault.startMs + ms)
  const isCutOff = late.some(change => isOfCutOffKey(change, fault))
  if (kind === 'restarted') return isCutOff && late.some(({ error }) => error === undefined)
  const hasFailedThere = changes.some(
    change => change.value === found && change.error !== undefined && lacksQuorum(change, fault)
  )
  return kind === 'outdated' && (isCutOff || hasFailedThere) && late.some(hasShortTtl)
}

/** Keys move back when a split heals, possibly to a member to which the reader has no link yet. */
function beganInHeal(call: Call, { endMs }: Period): boolean {
  return beganIn(call, { startMs: endMs, endMs: endMs + RECONNECT_MS })
}

/** The other caller may have got the load lease. The primary waits for its result until their link closes. */
function sharesInterruptedLoad({ product, by, startMs }: Call, fault: Fault): boolean {
  const isShared = fault.openLoads.some(other => other.product === product && other.by !== by)
  return isShared && startMs <= fault.startMs + LOST_LOAD_MS_MAX
}

/**
 * A member answers nothing while its quorum is unconfirmed, which looks like a pause. That happens on the smaller side
 * before it loses the quorum, and on the larger one when it has declared the others dead.
 */
function beganInQuorumCheck(call: Call, { withoutQuorum, startMs }: Fault): boolean {
  return withoutQuorum.length > 0 && beganIn(call, { startMs, endMs: startMs + DEADLINE_MS })
}

function wasChangedInLastSecond({ kind, changes }: Damage, { startMs }: Period): boolean {
  return kind !== 'overcounted' && changes.some(change => beganIn(change, { startMs: startMs - 1_000, endMs: startMs }))
}

/** An add that was not replicated before the split belongs to the side of its primary, whoever has called it. */
function lacksAddsOfOneSide(damage: Damage, fault: Period): boolean {
  if (damage.cache !== 'counts' || damage.kind !== 'lost') return false
  return wasChangedOnBothSides(damage, fault) || wasNotReplicated(damage, fault)
}

function followsLongSplit(damage: Damage, fault: Period): boolean {
  const afterMinute = { startMs: fault.startMs + 60_000, endMs: fault.endMs + RECONNECT_MS }
  const { kind, changes } = damage
  if (kind === 'restarted') return changes.some(add => isOfSmallerSide(add) && beganIn(add, afterMinute))
  if (kind === 'outdated') return changes.some(set => hasShortTtl(set) && beganIn(set, afterMinute))
  return lacksAddsOfOneSide(damage, fault)
}

function followsExpiredTombstone(damage: Damage, fault: Period): boolean {
  const { cache, kind, changes } = damage
  if (kind === 'lost') return cache !== 'counts'
  if (kind === 'outdated') return changes.some(hasShortTtl)
  return kind === 'undeleted' && (cache === 'pages' || wasChangedOnBothSides(damage, fault))
}

function wasChangedOnBothSides({ changes }: Damage, fault: Period): boolean {
  return new Set(changes.filter(change => isInSplit(change, fault)).map(isOfSmallerSide)).size === 2
}

function isReadInSplit({ read }: WrongRead, fault: Period): boolean {
  return isInSplit(read, fault)
}

function isInSplit(call: Call, { startMs, endMs }: Period): boolean {
  return beganIn(call, { startMs: startMs - REPLICATION_MS, endMs: endMs + RECONNECT_MS })
}

/** The larger side has a replica of each key. The minute begins when the smaller side has given up on the others. */
function isAddInFirstMinute(call: Call, { startMs }: Period): boolean {
  return call.operation === 'add' && isOfSmallerSide(call) && call.startMs <= startMs + DEADLINE_MS + 60_000
}

function isOfSmallerSide({ by }: Call): boolean {
  return by === 0
}

function hasShortTtl({ operation, value }: Change): boolean {
  return operation === 'set' && value === undefined
}

function beganIn(call: Call, { startMs, endMs }: Period): boolean {
  return startMs <= call.startMs && call.startMs <= endMs
}
