/**
 * Prints the bytes that a read leaves in the old generation, after a start that invites V8 to pretenure. The arguments
 * are a kind of `VALUES`, one of `STARTS`, and the option `values` of the cache. Run it with semi-spaces fixed at 16 MB,
 * because V8 pretenures only once they have their full size.
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { GCProfiler, setFlagsFromString } from 'node:v8'
import { createMesh } from '../../../lib/index.ts'
import { product } from '../../bench/workload.ts'

const KEYS = Array.from({ length: 400 }, (_, id) => `product:${id}`)
const GETS_PER_REQUEST = 3
const BATCH_KEYS = 7
const REQUESTS = 20_000

const WEEKS = Array.from({ length: 16 }, (_, week) => week)
const VALUES = {
  rows: (id: number) => ({ ...product(id, id), sold: WEEKS.map(week => ({ week })) }),
  rich: (id: number) => ({ ...product(id, id), serial: BigInt(id), sold: WEEKS.map(week => [{ week }]) }),
  numbers: () => WEEKS.map(() => WEEKS),
  dictionaries: (id: number) => Object.fromEntries(WEEKS.map(week => [`/${week}`, { '/sold': id }]))
}

const STARTS = { waiting: waitWithValues, marking: readWhileMarking }

function makeGarbage(): number {
  return Array.from({ length: 300_000 }, (_, i) => ({ i, text: `module ${i}` })).length
}

async function serve(requests: number): Promise<void> {
  for (let i = 0; i < requests; i++) {
    const first = i % (KEYS.length - BATCH_KEYS)
    for (const key of KEYS.slice(first, first + GETS_PER_REQUEST)) await cache.get(key)
    await cache.getMany(KEYS.slice(first, first + BATCH_KEYS))
    if (i % 16 === 0) await nextTurn()
  }
}

/** The first `getMany` holds 400 values and waits for the load of one more. A minor collection falls into that wait. */
async function waitWithValues(): Promise<void> {
  makeGarbage()
  await cache.getMany([...KEYS, 'missing'])
}

/**
 * The first reads overlap the marking phase of a full collection, as they may by chance on a busy machine. During that
 * phase, an object counts as alive as soon as a closure captures it, however short its life is.
 */
async function readWhileMarking(): Promise<void> {
  setFlagsFromString('--stress-incremental-marking')
  await waitWithValues()
  await serve(1_000)
  setFlagsFromString('--no-stress-incremental-marking')
}

async function oldGenerationGrowthBytes(work: () => Promise<void>): Promise<number> {
  const profiler = new GCProfiler()
  profiler.start()
  await work()
  const sizes = profiler
    .stop()
    .statistics.flatMap(({ afterGC }) => afterGC.heapSpaceStatistics)
    .filter(space => space.spaceName === 'old_space')
    .map(space => space.spaceUsedSize)
  if (sizes.length < 2) throw new Error(`expected several collections, got ${sizes.length}`)
  return sizes.reduce((sum, size, i) => sum + Math.max(0, size - (sizes[i - 1] ?? size)), 0)
}

const [kind, start, values] = process.argv.slice(2) as [keyof typeof VALUES, keyof typeof STARTS, 'copy' | 'frozen']
const mesh = await createMesh({ name: 'pretenuring', listen: false, log: false })
const cache = mesh.cache<unknown>('products', { ttl: '1h', values, load: () => nextTurn().then(makeGarbage) })
for (const [id, key] of KEYS.entries()) await cache.set(key, VALUES[kind](id))
await STARTS[start]()

await serve(REQUESTS / 4)
const grownBytes = await oldGenerationGrowthBytes(() => serve(REQUESTS))
console.log(grownBytes / (REQUESTS * (GETS_PER_REQUEST + BATCH_KEYS)))
await mesh.leave()
