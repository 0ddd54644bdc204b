/** The queue of write-behind, as far as `write-behind.test.ts` cannot see it. */
import { beforeEach, expect, it, vi } from 'vitest'
import { cacheDefinition, type WriteBehindOptions } from '../../../lib/api/cache-options.ts'
import { ThrottledLog } from '../../../lib/base/observe/log.ts'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import { noTracing } from '../../../lib/base/ports/tracing.ts'
import { CacheCatalog } from '../../../lib/cluster/topology/cache-definition.ts'
import { WriteBehind } from '../../../lib/features/origin-writes/write-behind.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { ManualClock } from '../../unit/cluster/rpc/manual-clock.ts'

let clock: ManualClock
let behind: WriteBehind
/** The calls of `writer` in their order. `end` settles one of them. */
let calls: { key: string; value: unknown; end: (error?: Error) => Promise<void> }[]
let stamp: number

const nextTurn = async (): Promise<void> => new Promise(resolve => setImmediate(resolve))

function declare(terms: WriteBehindOptions = {}): void {
  const writer = (key: string, value: unknown) =>
    new Promise<void>((resolve, reject) => {
      const end = (error?: Error): Promise<void> => {
        if (error === undefined) resolve()
        else reject(error)
        return nextTurn()
      }
      calls.push({ key, value, end })
    })
  const catalog = new CacheCatalog()
  catalog.declare(cacheDefinition('c', { ttl: '1h', writeBehind: { delay: 100, ...terms }, writer } as never))
  const random = seededRandom(1)
  const stats = new Stats()
  const throttledLog = new ThrottledLog({ clock, log: noLog, stats })
  const context = { clock, random, catalog, stats, throttledLog, tracing: noTracing }
  const moved = {
    report: () => false,
    urge: () => {},
    stampsOf: () => [],
    whenChanged: () => undefined,
    wakeAll: () => {}
  }
  const later = { mayBeReplaced: () => false, isReplaced: () => false }
  behind = new WriteBehind({ ...context, ...later, moved, detach: fn => fn(), onWritten: () => undefined })
}

beforeEach(() => {
  clock = new ManualClock()
  calls = []
  stamp = 0
})

const { namespace, codec } = cacheDefinition('c', { ttl: '1h' })
const encode = (value: unknown): Uint8Array => codec.encode(value, { cache: 'c', key: 'a' })

function take(key: string, bytes: Uint8Array, ownStamp = ++stamp): void {
  behind.take({ namespace, key: `s${key}`, partition: 1, bytes, stamp: ownStamp })
}

async function pass(ms: number): Promise<void> {
  clock.pass(ms)
  await nextTurn()
}

it('a write has its own copy of the bytes', async () => {
  declare()
  const bytes = encode('newer')
  take('a', bytes, 9)
  bytes.fill(0)
  await pass(100)
  expect(calls).toMatchObject([{ key: 'a', value: 'newer' }])
})

it('a write waits while as many calls run as `concurrency` allows', async () => {
  declare({ concurrency: 2 })
  for (const key of ['a', 'b', 'c', 'd']) take(key, encode(1))
  await pass(100)
  expect(calls).toHaveLength(2)
  await calls[0]?.end()
  expect(calls.map(({ key }) => key)).toEqual(['a', 'b', 'c'])
})

it('the queue has capacity for `maxPendingBytes`, and always for a single value', async () => {
  declare({ maxPendingBytes: 1_000 })
  const hasCapacity = (key: string, bytes: number): boolean => behind.hasCapacity(namespace, `s${key}`, bytes)
  expect(hasCapacity('a', 5_000)).toBe(true)
  take('a', encode('x'.repeat(5_000)))
  expect([hasCapacity('b', 1), hasCapacity('a', 6_000)]).toEqual([false, true])
  take('a', encode('x'.repeat(500)))
  expect([hasCapacity('b', 400), hasCapacity('b', 600)]).toEqual([true, false])
  await pass(100)
  await calls[0]?.end()
  expect(hasCapacity('b', 600)).toBe(true)
})

it('the pause doubles with each failure in a row, less a random share', async () => {
  declare()
  take('a', encode(1))
  const timesMs: number[] = []
  for (let i = 0; i < 6; i++) {
    while (calls.length === i) await pass(1)
    timesMs.push(clock.nowMs)
    await calls[i]?.end(new Error('origin is down'))
  }
  for (const [i, ms] of timesMs.slice(1).entries()) {
    const pauseMs = ms - (timesMs[i] as number)
    expect([pauseMs >= 50 * 2 ** i, pauseMs <= 100 * 2 ** i]).toEqual([true, true])
  }
})

it('the next write is found without a new loop over a long `Set`, which would pass all completed ones', async () => {
  declare({ concurrency: 1 })
  for (let i = 0; i < 1_000; i++) take(`k${i}`, encode(i))
  await pass(100)
  const loops = vi.spyOn(Set.prototype, Symbol.iterator)
  await calls[0]?.end()
  const long = (loops.mock.contexts as Set<unknown>[]).filter(set => set.size > 900).length
  loops.mockRestore()
  expect(calls.map(({ key }) => key)).toEqual(['k0', 'k1'])
  expect(long).toBe(0)
})
