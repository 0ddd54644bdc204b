/**
 * One process of the application, which follows the orders of its parent. There is no HTTP: the process makes its own
 * requests, and the latency of a request is the time that its handler spends with the cache.
 */
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises'
import { seededRandom } from '../../../lib/sim/world.ts'
import { type Product, parsed, product, zipf } from '../workload.ts'
import { CACHES, type CacheName, type CachePlan } from './caches.ts'
import { Database } from './database.ts'
import { type Log, nowMs, Recorder } from './log.ts'
import type { Mix, Phase } from './options.ts'

export interface WorkerPlan extends CachePlan, Mix {
  readonly cache: CacheName
  readonly index: number
  readonly callers: number
  readonly databasePath: string
}

export type Order =
  | { readonly do: 'fill' | 'readAll' | 'count' | 'takeLog' | 'weigh' }
  | { readonly do: 'run'; readonly phase: Phase; readonly ms: number }

/** Totals since the start of the process. */
export interface Counters {
  readonly cpuUs: number
  readonly readsInProcess: number
  readonly queries: number
}

const KEY_PREFIX = 'product:'
const BATCH_KEYS = 250
/** V8 frees the memory of buffers in the background, after the collection that has found them dead. */
const SWEEP_MS = 50
const FIRST_BLOCK_MS = 300
const BLOCK_EVERY_MS = 1_000
const NEVER_NOTIFIED = new Int32Array(new SharedArrayBuffer(4))

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())

const plan = JSON.parse(process.argv[2] as string) as WorkerPlan
const random = seededRandom(`app/${plan.index}`)
const drawId = zipf(plan.keys, plan.skew, random)
const database = new Database(plan.databasePath)
const cache = await CACHES[plan.cache](plan, key => database.query(Number(key.slice(KEY_PREFIX.length))))
let recorder = new Recorder()
/** Above all first versions. It grows in steps of `members`, so no other process writes the same version. */
let lastVersion = plan.keys + plan.index

process.on('message', async (order: Order) => process.send?.((await perform(order)) ?? { done: true }))
process.send?.({ started: true })

async function perform(order: Order): Promise<unknown> {
  switch (order.do) {
    case 'fill':
      return inBatches(fill)
    case 'readAll':
      return inBatches(ids => cache.getMany(ids.map(keyOf)))
    case 'run':
      return run(order.phase, nowMs() + order.ms)
    case 'count':
      return counters()
    case 'takeLog':
      return takeLog()
    case 'weigh':
      return residentBytes()
  }
}

// ── requests ──

async function run(phase: Phase, untilMs: number): Promise<void> {
  await Promise.all([makeRequests(phase, untilMs), phase.blockMs > 0 && blockInTurn(phase.blockMs, untilMs)])
}

async function blockInTurn(blockMs: number, untilMs: number): Promise<void> {
  const firstMs = nowMs() + FIRST_BLOCK_MS + plan.index * BLOCK_EVERY_MS
  for (let dueMs = firstMs; dueMs + blockMs < untilMs; dueMs += plan.members * BLOCK_EVERY_MS) {
    await sleep(Math.max(0, dueMs - nowMs()))
    await render(blockMs)
  }
}

async function makeRequests(phase: Phase, untilMs: number): Promise<void> {
  if (phase.requestsPerS !== 'max') return runAtRate(phase, phase.requestsPerS / plan.members, untilMs)
  await Promise.all(Array.from({ length: plan.callers }, () => runBackToBack(phase, untilMs)))
}

async function runBackToBack(phase: Phase, untilMs: number): Promise<void> {
  do {
    await request(phase)
    // Real requests arrive through the event loop. Without this, hits in the process would starve all I/O.
    await nextTurn()
  } while (nowMs() < untilMs)
}

/** Requests arrive at random times, whether or not earlier ones have ended. */
async function runAtRate(phase: Phase, requestsPerS: number, untilMs: number): Promise<void> {
  const requests: Promise<void>[] = []
  let dueMs = nowMs()
  do {
    requests.push(request(phase))
    dueMs = Math.min(untilMs, dueMs - (1_000 * Math.log(1 - random.float())) / requestsPerS)
    const waitMs = dueMs - nowMs()
    if (waitMs > 0) await sleep(Math.ceil(waitMs))
  } while (dueMs < untilMs)
  await Promise.all(requests)
}

async function request({ writeShare, write, renderMs }: Phase): Promise<void> {
  const { serialReads, batchReads } = plan
  const beganMs = nowMs()
  const firstId = drawId()
  try {
    for (let i = 0; i < serialReads; i++) await read(i === 0 ? firstId : drawId())
    if (batchReads > 0) await readBatch(batchReads)
    if (random.float() < ((serialReads + batchReads) * writeShare) / (1 - writeShare)) await change(firstId, write)
    recorder.request(beganMs)
  } catch (error) {
    recorder.failure(error)
  }
  if (renderMs > 0) await render(renderMs)
}

async function read(id: number): Promise<void> {
  const beganMs = nowMs()
  recordRead(id, await cache.get(keyOf(id)), beganMs)
}

async function readBatch(count: number): Promise<void> {
  const ids: number[] = []
  while (ids.length < count) ids.push(drawId())
  const beganMs = nowMs()
  const values = await cache.getMany(ids.map(keyOf))
  for (let i = 0; i < count; i++) recordRead(ids[i] as number, values[i], beganMs)
}

function recordRead(id: number, value: Product | undefined, beganMs: number): void {
  if (value?.id !== id) throw new Error(`Expected product ${id}, got ${value?.id}.`)
  recorder.read(value.version, beganMs)
}

async function change(id: number, write: Phase['write']): Promise<void> {
  lastVersion += plan.members
  const version = lastVersion
  const beganMs = nowMs()
  database.update(id, version)
  await (write === 'set' ? cache.set(keyOf(id), product(id, version)) : cache.delete(keyOf(id)))
  recorder.write(id, version, beganMs)
}

/** Blocks the event loop without using the CPU, as if each process had a core of its own. */
async function render(ms: number): Promise<void> {
  await nextTurn()
  Atomics.wait(NEVER_NOTIFIED, 0, 0, ms)
}

function keyOf(id: number): string {
  return `${KEY_PREFIX}${id}`
}

// ── before and after a run ──

/** Visits all products. The popular ones come last, so that a cache without room for all of them keeps those. */
async function inBatches(visit: (ids: number[]) => Promise<unknown>): Promise<void> {
  const ids = Array.from({ length: plan.keys }, (_, i) => plan.keys - 1 - i)
  for (let i = 0; i < ids.length; i += BATCH_KEYS) await visit(ids.slice(i, i + BATCH_KEYS))
}

/** Stores this process's share of the products. */
function fill(ids: readonly number[]): Promise<unknown> {
  const own = ids.filter(id => id % plan.members === plan.index)
  return Promise.all(own.map(id => cache.set(keyOf(id), parsed(product(id, id)))))
}

function counters(): Counters {
  const { user, system } = process.cpuUsage()
  return { cpuUs: user + system, readsInProcess: cache.readsInProcess(), queries: database.queries }
}

function takeLog(): Log {
  const { log } = recorder
  recorder = new Recorder()
  return log
}

async function residentBytes(): Promise<number> {
  globalThis.gc?.()
  await sleep(SWEEP_MS)
  globalThis.gc?.()
  return process.memoryUsage.rss()
}
