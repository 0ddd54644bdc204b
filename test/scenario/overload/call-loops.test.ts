/** Neither a loop of calls nor an overload makes the turns of the event loop long (`call-pacer.ts`). */
import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/index.ts'
import { type Process, World } from '../../../lib/sim/world.ts'
import { plant } from '../../support/plant.ts'
import { formed, keyOf, keysOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

/** Code takes no time in the simulator. Here `work` moves the clocks forward, and the next turn comes 1 ms later. */
function plantWorkTime() {
  const time = {
    workedMs: 0,
    deferrals: 0,
    work(ms: number): void {
      time.workedMs += ms
    }
  }
  const { clockOf } = World.prototype
  plant(World.prototype, 'clockOf', function (this: World, process: Process) {
    const clock = clockOf.call(this, process)
    const defer = (fn: () => void): void => {
      time.deferrals++
      clock.after(1, fn)
    }
    return { ...clock, defer, monotonic: () => clock.monotonic() + time.workedMs }
  })
  return time
}

function declare(member: Mesh) {
  return {
    cache: member.cache<unknown>('products', { ttl: '1h', backups: 0 }),
    counter: member.counter('visits', { ttl: '1h', backups: 0 }),
    cached: member.cached('names', (id: string) => id, { ttl: '1h', backups: 0 }),
    absent: member.cache('absent', { ttl: '1h', negativeTtl: '1h', backups: 0, load: () => undefined }),
    tenant: (id: number) => member.cache<unknown>(`tenant-${id}`, { ttl: '1h', backups: 0 })
  }
}

/** A mesh of one member, which answers all calls itself. */
async function loneMember() {
  const time = plantWorkTime()
  const t = await formed(1, { seed: 1 })
  const api = declare(mesh(t, 0))
  await t.until(api.cache.set('stored', 1))
  await t.run('1s')
  return { t, time, api }
}

type Call = (api: ReturnType<typeof declare>, i: number) => Promise<unknown>

const CALLS: Record<string, Call> = {
  get: ({ cache }) => cache.get('stored'),
  'get of a missing key': ({ cache }) => cache.get('missing'),
  'get of a key that the origin lacks': ({ absent }) => absent.get('missing'),
  'get of an invalid key': ({ cache }) => expect(cache.get(null as never)).rejects.toThrow('key'),
  'get with an aborted signal': ({ cache }) =>
    expect(cache.get('stored', { signal: AbortSignal.abort() })).rejects.toThrow('aborted'),
  'get from many caches': ({ tenant }, i) => tenant(i).get('missing'),
  getEntry: ({ cache }) => cache.getEntry('stored'),
  getOrSet: ({ cache }) => cache.getOrSet('stored', () => 1),
  has: ({ cache }) => cache.has('stored'),
  getMany: ({ cache }) => cache.getMany(['stored', 'missing']),
  hasMany: ({ cache }) => cache.hasMany(['stored']),
  getOrSetMany: ({ cache }) => cache.getOrSetMany(['stored'], () => [1]),
  'a cached function': ({ cached }) => cached('ada'),
  set: ({ cache }, i) => cache.set('stored', i),
  setMany: ({ cache }, i) => cache.setMany([['stored', i]]),
  compareAndSet: ({ cache }) => cache.compareAndSet('stored', null, 2),
  update: ({ cache }, i) => cache.update('stored', () => i),
  touch: ({ cache }) => cache.touch('stored', '1h'),
  delete: ({ cache }) => cache.delete('missing'),
  deleteMany: ({ cache }) => cache.deleteMany(['missing']),
  invalidate: ({ cache }) => cache.invalidate('missing'),
  apply: ({ cache }) => cache.apply('count', 'INCR'),
  transaction: ({ cache }) => cache.transaction('count', run => run('INCR')),
  'counter.add': ({ counter }) => counter.add('ada'),
  'counter.get': ({ counter }) => counter.get('ada'),
  'counter.set': ({ counter }, i) => counter.set('ada', i),
  'counter.reset': ({ counter }) => counter.reset('ada')
}

it.each(Object.entries(CALLS))('a loop of %s yields after about 5 ms', async (_, call) => {
  const { t, time, api } = await loneMember()
  const callsByStep = new Map<number, number>()
  const loop = async () => {
    for (let i = 0; i < 60; i++) {
      callsByStep.set(t.world.steps, (callsByStep.get(t.world.steps) ?? 0) + 1)
      await call(api, i)
      time.work(1)
    }
  }
  await t.until(loop())
  // The eighth call starts the timer, and the sixth after it is past the limit.
  expect(Math.max(...callsByStep.values())).toBe(14)
})

it('other members can write while one member loops over its near copies', async () => {
  const time = plantWorkTime()
  const t = await withProducts(2, 2)
  const copied = keyOf(t, 1)
  const own = keyOf(t, 0)
  await t.until(products(t, 1).set(copied, 'old'))
  await t.until(products(t, 0).get(copied))
  expect(await products(t, 0).getEntry(copied)).toMatchObject({ from: 'near' })
  const write = watch(t, products(t, 1).set(own, 'new'))
  const loop = async () => {
    for (let i = 0; i < 500; i++) {
      await products(t, 0).get(copied)
      time.work(1)
    }
    return write.state
  }
  expect(await t.until(loop())).toBe('fulfilled')
})

it('delayed calls take effect at once, and settle in their order', async () => {
  const { t, time, api } = await loneMember()
  const seen: unknown[] = []
  const calls = times(40, i => {
    time.work(1)
    return [api.cache.set('stored', i), api.cache.get('stored').then(value => seen.push(value))]
  })
  expect(api.cache.peek('stored')).toBe(39)
  await t.run(0)
  expect(seen.length).toBeLessThan(40)
  await t.until(Promise.all(calls.flat()))
  expect(seen).toEqual(times(40, i => i))
})

it('does not delay reads in short turns, and starts the timer for only one in eight', async () => {
  const { t, time, api } = await loneMember()
  let deferrals = 0
  for (let turn = 0; turn < 16; turn++) {
    time.deferrals = 0
    const read = watch(t, api.cache.get('stored'))
    deferrals += time.deferrals
    await t.run(0)
    expect(read.value).toBe(1)
    await t.run('10ms')
  }
  expect(deferrals).toBe(2)
})

/** Two members, of which the first has lagged twice. It has a near copy of `key`. */
async function laggingMember(size = 2) {
  const time = plantWorkTime()
  const t = await formed(size, {
    seed: 3,
    start: (member, index) => member.cache('products', { ttl: '1h', load: () => `loaded by ${index}` })
  })
  const key = keyOf(t, size - 1)
  await t.until(products(t, size - 1).set(key, 'row'))
  await t.until(products(t, 0).get(key))
  t.slow(0, '100ms')
  await t.run('600ms')
  t.slow(0, 0)
  await t.run('50ms')
  return { t, time, key }
}

it('a lagging member renders the pages of many connections over many turns, and answers its peers in between', async () => {
  const { t, time, key } = await laggingMember()
  const pagesByTime = new Map<number, number>()
  const renderPage = async () => {
    for (let read = 0; read < 3; read++) await products(t, 0).get(key)
    time.work(2)
    pagesByTime.set(t.now, (pagesByTime.get(t.now) ?? 0) + 1)
  }
  const pages = watch(t, Promise.all(times(64, renderPage)))
  await t.until(products(t, 1).set(keyOf(t, 0), 'new'))
  expect(pages.state).toBe('pending')
  await t.run('100ms')
  expect(pages.state).toBe('fulfilled')
  // A turn has 5 ms, and its last step may deliver two results.
  expect(Math.max(...pagesByTime.values())).toBeLessThanOrEqual(4)
})

it('a primary with a backlog loads only for its own callers, until the backlog has drained', async () => {
  const { t, time, key } = await laggingMember()
  const [first, remote, own, later] = keysOf(t, 0, 4) as [string, string, string, string]
  // Its loader has worked now, so it would run for other members.
  await t.until(products(t, 0).get(first))
  // End the turn of that read, or the pages would count as further calls of its caller, and skip the queue.
  await t.run('1ms')
  const renderPage = async () => {
    await products(t, 0).get(key)
    time.work(2)
  }
  const pages = watch(t, Promise.all(times(64, renderPage)))
  await t.run('2ms')
  const ownRead = products(t, 0).get(own)
  expect(await t.until(products(t, 1).get(remote))).toBe('loaded by 1')
  expect(pages.state).toBe('pending')
  expect(await t.until(ownRead)).toBe('loaded by 0')
  await t.run('10ms')
  expect(await t.until(products(t, 1).get(later))).toBe('loaded by 0')
})

it('a lagging member delivers errors too, and stops queueing when the lag has ended', async () => {
  const { t, key } = await laggingMember()
  const read = watch(t, products(t, 0).get(key))
  const refused = watch(t, products(t, 0).get(null as never))
  await t.run(0)
  expect([read.state, refused.state]).toEqual(['pending', 'pending'])
  await t.run('6s')
  expect([read.state, refused.state]).toEqual(['fulfilled', 'rejected'])
  await t.until(products(t, 0).get(key))
  const later = watch(t, products(t, 0).get(key))
  await t.run(0)
  expect(later.value).toBe('row')
})

it('a member that is alone queues no results, however much it lags', async () => {
  const { t, key } = await laggingMember(1)
  const read = watch(t, products(t, 0).get(key))
  await t.run(0)
  expect(read.value).toBe('row')
})
