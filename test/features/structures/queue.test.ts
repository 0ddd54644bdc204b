/** Many commands on large values of another member (`command-queue.ts`). */
import { afterEach, expect, it, vi } from 'vitest'
import { CommandRunner } from '../../../lib/features/structures/command-runner.ts'
import { DedupTable } from '../../../lib/replication/dedup-table.ts'
import { keysOf, products, times, watch, withProducts } from '../../support/scenario.ts'

const LARGE = Buffer.alloc(600_000, 'x')

afterEach(() => vi.restoreAllMocks())

/** Member 0 asks, and member 1 has a large value. */
async function start() {
  const t = await withProducts(2, 1, { backups: 0 })
  const [large, small] = keysOf(t, 1, 2) as [string, string]
  const cache = products(t, 0)
  await t.until(cache.set(large, LARGE))
  const readOften = () =>
    times(160, () =>
      watch(
        t,
        cache.apply(large, 'GET').then(value => value?.length)
      )
    )
  return { t, cache, large, small, readOften }
}

/** The result gets the name of each command that runs, and a bar for the end of a turn. */
function watchTurns(): string[] {
  const { apply } = CommandRunner.prototype
  const events: string[] = []
  vi.spyOn(CommandRunner.prototype, 'apply').mockImplementation(function (this: CommandRunner, request) {
    events.push(request.command)
    queueMicrotask(() => events.at(-1) === '|' || events.push('|'))
    return apply.call(this, request)
  })
  return events
}

it('commands that make a large value from nothing take turns', async () => {
  const { t, cache } = await start()
  const events = watchTurns()
  const keys = keysOf(t, 1, 3).slice(1)
  await t.until(Promise.all(keys.map(key => cache.apply(key, 'SETRANGE', LARGE.length, 'y'))))
  expect(events.join(' ')).toBe('SETRANGE | SETRANGE |')
})

it('the primary ends its turn after a large command, and keeps the order of a key', async () => {
  const { t, cache, large, small } = await start()
  const events = watchTurns()
  const counts = times(2, () => cache.apply(small, 'INCR'))
  const appends = times(3, () => cache.apply(large, 'APPEND', 'y'))
  await t.until(Promise.all([...counts, ...appends, cache.set(large, 'last')]))
  expect(events.join(' ')).toBe('INCR INCR APPEND | APPEND | APPEND |')
  expect(await t.until(cache.get(large))).toBe('last')
})

it('large replies wait for capacity on the link, and a small command passes them', { tags: ['long'] }, async () => {
  const { t, cache, small, readOften } = await start()
  t.network.faults.bytesPerSecond = 30e6
  const reads = readOften()
  const count = watch(t, cache.apply(small, 'INCR'))
  await t.run('100ms')
  expect([count.value, reads.at(-1)?.state]).toEqual([1, 'pending'])
  await t.run('5s')
  expect(reads.map(({ value, error }) => value ?? error)).toEqual(times(160, () => LARGE.length))
})

it('a command that waits when its link is lost is made once', { tags: ['long'] }, async () => {
  const { t, cache, large, readOften } = await start()
  t.network.faults.bytesPerSecond = 30e6
  readOften()
  const append = watch(t, cache.apply(large, 'APPEND', 'y'))
  await t.run('100ms')
  t.disconnect(0, 1)
  await t.run('5s')
  expect(append.value).toBe(LARGE.length + 1)
  expect(await t.until(cache.apply(large, 'APPEND', ''))).toBe(LARGE.length + 1)
})

it('the deduplication table keeps a large reply only if its command might write when it runs again', async () => {
  const { t, cache, large } = await start()
  const remember = vi.spyOn(DedupTable.prototype, 'remember')
  await t.until(cache.apply(large, 'GET'))
  expect(remember.mock.calls.length).toBe(0)
  await t.until(cache.apply(large, 'SET', 'new', 'NX', 'GET'))
  expect(remember.mock.calls.length).toBe(1)
})

it('replies that wait for a slow backup get capacity too', { tags: ['long'] }, async () => {
  const t = await withProducts(
    3,
    1,
    { maxValueBytes: '2mb' },
    { options: index => ({ weight: Math.min(index, 1), memory: '400mb' }) }
  )
  const cache = products(t, 0)
  const keys = keysOf(t, 1, 80)
  // A smaller reply would travel to the backup with its record, and so be confirmed alone.
  const huge = Buffer.concat([LARGE, LARGE])
  await t.until(cache.setMany(keys.map(key => [key, huge])))
  await t.run('1s')
  t.network.faults.bytesPerSecond = 30e6
  t.pause(2)
  void t.sleep('200ms').then(() => t.resume(2))
  const taken = await t.until(Promise.all(keys.map(key => cache.apply(key, 'GETDEL').then(value => value?.length))))
  expect(taken).toEqual(keys.map(() => huge.length))
})

it('a command does not wait for the large replies to reads', async () => {
  const { t, cache, large } = await start()
  t.network.faults.bytesPerSecond = 10e6
  for (let i = 0; i < 60; i++) {
    watch(t, cache.get(large))
    await t.run('1ms')
  }
  const append = watch(t, cache.apply(large, 'APPEND', 'y'))
  await t.run('100ms')
  expect(append.value).toBe(LARGE.length + 1)
})
