import { describe, expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster } from '../../../lib/testing.ts'
import {
  coordinatorOf,
  formed,
  keysOf,
  mesh,
  orOurError,
  products,
  times,
  withProducts
} from '../../support/scenario.ts'

const CAP = 20
/** Several caches, so that a test can choose one by its coordinator. */
const CACHES = times(30, i => `cache${i}`)

/** The origin. It counts concurrent calls and notes when each began. */
class Origin {
  readonly beganMs: number[] = []
  readonly #running = new Map<number, number>()
  max = 0
  isDown = false

  get running(): number {
    return [...this.#running.values()].reduce((a, b) => a + b, 0)
  }

  async call(t: Cluster, member: number): Promise<void> {
    this.beganMs.push(t.now)
    this.#add(member, 1)
    this.max = Math.max(this.max, this.running)
    await t.sleep('50ms')
    // A crashed process never gets the result.
    if (!t.isAlive(member)) await new Promise(() => {})
    this.#add(member, -1)
    if (this.isDown) throw new Error('the origin is down')
  }

  /** A crash also closes the connections of the member to the origin. */
  closeConnectionsOf(member: number): void {
    this.#running.delete(member)
  }

  get durationMs(): number {
    return (this.beganMs.at(-1) as number) - (this.beganMs[0] as number)
  }

  #add(member: number, count: number): void {
    this.#running.set(member, (this.#running.get(member) ?? 0) + count)
  }
}

async function startMesh(size: number, seed: number, breaker = false): Promise<{ t: Cluster; origin: Origin }> {
  const origin = new Origin()
  const t: Cluster = await formed(size, {
    seed,
    start: (member, index) => {
      for (const name of CACHES)
        member.cache(name, {
          ttl: '1h',
          loadConcurrency: CAP,
          breaker,
          load: (id: string) => origin.call(t, index).then(() => `row ${id}`)
        })
    }
  })
  return { t, origin }
}

/** Reads one key after the other, and a refused one twice. Returns how many reads succeeded. */
async function readAll(t: Cluster, cache: string, index: number, keys: readonly string[]): Promise<number> {
  const handle = mesh(t, index).cache<string>(cache)
  let read = 0
  for (const key of keys) {
    const value = (await orOurError(handle.get(key))) ?? (await t.sleep(20).then(() => orOurError(handle.get(key))))
    if (value === `row ${key}`) read++
  }
  return read
}

/** Twenty readers at each member share the keys. Returns how many they have read. */
async function readTogether(
  t: Cluster,
  cache: string,
  members: readonly number[],
  keys: readonly string[]
): Promise<number> {
  const readers = members.length * 20
  const parts = times(readers, i => keys.filter((_, k) => k % readers === i))
  const read = await Promise.all(parts.map((part, i) => readAll(t, cache, members[i % members.length] as number, part)))
  return read.reduce((a, b) => a + b, 0)
}

describe('concurrent calls of the origin', () => {
  it('nearly reach loadConcurrency in the whole mesh, and never exceed it', { tags: ['long'] }, async () => {
    const { t, origin } = await startMesh(5, 901)
    const keys = times(500, i => `k${i}`)
    expect(await t.until(readTogether(t, 'cache0', [0, 1, 2, 3, 4], keys))).toBe(500)
    expect(origin.beganMs).toHaveLength(500)
    expect(origin.max).toBeLessThanOrEqual(CAP)
    expect(origin.max).toBeGreaterThanOrEqual(18)
    // 500 calls of 50 ms take 1,250 ms if 20 run at all times. Fewer readers remain at the end.
    expect(origin.durationMs).toBeLessThan(1_600)
    await t.run('2s')
    expect(t.meshes.map(member => member.stats().loadsQueued)).toEqual([0, 0, 0, 0, 0])
  })

  it('can nearly all come from one member if the others load nothing', { tags: ['long'] }, async () => {
    const { t, origin } = await startMesh(5, 905)
    const cache = CACHES.find(name => coordinatorOf(t, name) !== 2) as string
    const handle = mesh(t, 2).cache(cache)
    const values = times(100, i => handle.getOrSet(`k${i}`, () => origin.call(t, 2)))
    await t.until(Promise.allSettled(values))
    // Each of the other four keeps one call for itself.
    expect(origin.max).toBe(CAP - 4)
    expect(origin.beganMs.length).toBeGreaterThanOrEqual(2 * CAP)
  })

  it.each([
    ['the joining member', 1, 5],
    ['the leaving member', 2, 1],
    ['another member', 3, 0]
  ])(
    'return to the limit after members join and leave (coordinator: %s)',
    { tags: ['long'] },
    async (_, seed, coordinatorIndex) => {
      const { t, origin } = await startMesh(6, 910 + seed)
      const joining = 5
      const leaving = 1
      const cache = CACHES.find(name => coordinatorOf(t, name) === coordinatorIndex) as string
      t.crash(joining)
      await t.run('10s')
      const keys = times(1_500, i => `k${i}`)
      const done = readTogether(t, cache, [0, 2, 3, 4], keys)
      await t.run('700ms')
      t.restart(joining)
      await t.run('1500ms')
      expect(mesh(t, 0).members).toHaveLength(6)
      expect(coordinatorOf(t, cache)).toBe(coordinatorIndex)
      const left = mesh(t, leaving).leave()
      expect(await t.until(done)).toBeGreaterThan(1_400)
      await t.until(left)
      expect(origin.max).toBeLessThanOrEqual(2 * CAP)
      expect(origin.beganMs.length).toBeGreaterThan(1_450)
      origin.max = 0
      await t.until(
        readTogether(
          t,
          cache,
          [0, 2, 3, 4],
          times(400, i => `later${i}`)
        )
      )
      expect(origin.max).toBeLessThanOrEqual(CAP)
      expect(origin.max).toBeGreaterThanOrEqual(18)
    }
  )

  it.each([true, false])(
    'reach the limit again after a member crashes (the coordinator: %s)',
    { tags: ['long'] },
    async isCoordinator => {
      const { t, origin } = await startMesh(5, 920)
      const cache = CACHES.find(name => (coordinatorOf(t, name) === 4) === isCoordinator) as string
      const keys = times(1_000, i => `k${i}`)
      const laterKeys = times(400, i => `later${i}`)
      const done = readTogether(t, cache, [0, 1, 2, 3], keys)
      await t.run('500ms')
      t.crash(4)
      origin.closeConnectionsOf(4)
      expect(await t.until(done)).toBeGreaterThan(900)
      expect(origin.max).toBeLessThanOrEqual(2 * CAP)
      origin.max = 0
      const before = origin.beganMs.length
      const beganMs = t.now
      await t.until(readTogether(t, cache, [0, 1, 2, 3], laterKeys))
      // All 20 permits are back: 400 calls of 50 ms take a second.
      expect(origin.beganMs.length - before).toBe(400)
      expect(origin.max).toBeLessThanOrEqual(CAP)
      expect(origin.max).toBeGreaterThanOrEqual(18)
      expect((origin.beganMs.at(-1) as number) - beganMs).toBeLessThan(1_300)
    }
  )

  it('are limited to an even share for each member if the coordinator does not answer', async () => {
    const { t, origin } = await startMesh(4, 925)
    const cache = CACHES.find(name => coordinatorOf(t, name) === 0) as string
    t.pause(0)
    const handle = mesh(t, 1).cache(cache)
    const values = times(30, i => handle.getOrSet(`k${i}`, () => origin.call(t, 1).then(() => i)))
    const settled = Promise.allSettled(values)
    await t.run('4s')
    expect(origin.max).toBe(5)
    await t.until(settled)
  })
})

describe('an origin that is down', () => {
  it('gets few calls from the whole mesh, and is used again when it is back', { tags: ['long'] }, async () => {
    const { t, origin } = await startMesh(5, 930, true)
    origin.isDown = true
    const errorCounts = new Map<string, number>()
    const countError = ({ code }: { code: string }) => void errorCounts.set(code, (errorCounts.get(code) ?? 0) + 1)
    const read = (i: number): void => {
      const handle = mesh(t, i % 5).cache<string>('cache0')
      handle.get(`k${i}`).catch(countError)
    }
    let openMs = Number.POSITIVE_INFINITY
    const fromMs = t.now
    // 300 reads a second for a minute, each of another key.
    for (let i = 0; i < 6_000; i++) {
      for (let j = 0; j < 3; j++) read(i * 3 + j)
      await t.run('10ms')
      if (openMs === Number.POSITIVE_INFINITY && t.meshes.every(member => member.stats().breakersOpen === 1))
        openMs = t.now
    }
    expect(openMs - fromMs).toBeLessThan(200)
    const after = origin.beganMs.filter(ms => ms > openMs)
    const inOneSecond = after.map(ms => after.filter(other => other >= ms && other < ms + 1_000).length)
    expect(Math.max(...inOneSecond)).toBeLessThanOrEqual(5)
    // The circuit breaker allows one call after 1, 2, 4 and 8 s, and then one every 10 s.
    expect(after.length).toBeLessThanOrEqual(9)
    expect(after.length).toBeGreaterThanOrEqual(7)
    expect(errorCounts.get('ERR_MESH_BACKOFF')).toBeGreaterThan(17_900)
    expect(t.meshes.reduce((sum, member) => sum + member.stats().breakersOpenedTotal, 0)).toBe(after.length + 1)

    origin.isDown = false
    await t.run('11s')
    read(1_000_000)
    await t.run('1s')
    expect(t.meshes.map(member => member.stats().breakersOpen)).toEqual([0, 0, 0, 0, 0])
    expect(await t.until(mesh(t, 3).cache('cache0').get('well'))).toBe('row well')
  })

  it('gets only a few calls when the member with its circuit breaker leaves', async () => {
    const { t, origin } = await startMesh(4, 931, true)
    const cache = CACHES.find(name => coordinatorOf(t, name) === 3) as string
    origin.isDown = true
    const keys = times(40, i => `k${i}`)
    await t.until(Promise.allSettled(keys.map(key => mesh(t, 0).cache(cache).get(key))))
    const before = origin.beganMs.length
    await t.until(mesh(t, 3).leave())
    await t.until(Promise.allSettled(keys.map(key => mesh(t, 1).cache(cache).get(key))))
    // The next coordinator counts from zero, and each failure before the tenth frees a permit.
    expect(origin.beganMs.length - before).toBeLessThan(CAP + 10)
  })
})

it('loads that have waited for loadTimeout do not make others run without a permit', async () => {
  const calls = { running: 0, max: 0 }
  const load = async (): Promise<string> => {
    calls.max = Math.max(calls.max, ++calls.running)
    await t.sleep('900ms')
    calls.running--
    return 'row'
  }
  const t: Cluster = await withProducts(4, 1143, { load, loadConcurrency: 4, loadTimeout: '1s' })
  const reads: Promise<unknown>[] = []
  for (const i of times(100, i => i)) {
    reads.push(orOurError(products(t, i % 4).get(`key ${i}`)))
    await t.run('40ms')
  }
  await t.until(Promise.all(reads))
  expect(calls.max).toBe(4)
})

it('loaders that wait for other keys of their own cache fail with errors that name this cause', async () => {
  const load = async (key: string): Promise<unknown> => (key === 'inner' ? 'row' : products(t, 0).get('inner'))
  const t: Cluster = await withProducts(1, 1144, { load, loadConcurrency: 1, loadTimeout: '1s' })
  const reads = await t.until(Promise.allSettled(['a', 'b', 'c'].map(key => products(t, 0).get(key))))
  const message = expect.stringMatching(/other keys of its own cache.*second cache/)
  expect(reads[0]).toMatchObject({ reason: { code: 'ERR_MESH_LOAD_TIMEOUT', message } })
  expect(reads[2]).toMatchObject({ reason: { code: 'ERR_MESH_OVERLOADED', message } })
})

it.each([
  ['only errors opens', ['a', 'b'], 'ERR_MESH_BACKOFF'],
  ['one good row does not open', ['a', 'good'], 'row']
])('a loader that returns %s the circuit breaker', async (_, keys, next) => {
  const t = await withProducts(1, 9630, { breaker: { failures: 1 } })
  const load = (ids: readonly string[]) => ids.map(id => (id === 'good' ? 'row' : new Error('down')))
  await orOurError(t.until(products(t, 0).getOrSetMany(keys, load)))
  const read = products(t, 0).getOrSet('c', () => 'row')
  expect(await t.until(read.catch(error => error.code))).toBe(next)
})

it('missing rows do not open the circuit breaker, even as holes in the results of loadMany', async () => {
  const t = await withProducts(1, 9632, { breaker: { failures: 1 } })
  await t.until(products(t, 0).getOrSetMany(['a', 'b'], ids => new Array(ids.length)))
  expect(await t.until(products(t, 0).getOrSet('c', () => 'row'))).toBe('row')
})

describe('far more loads than the origin can take', () => {
  const MEMBERS = 6
  const LIMIT = 8
  const LOAD_MS = 500

  /**
   * Each member reads new keys at four times the speed of the origin. A call is noted with its member. The
   * durations of the calls are spread over `spreadMs` around `LOAD_MS`.
   */
  async function flooded(seed: number, loadTimeout: number, spreadMs = 0) {
    const calls: { readonly member: number; readonly atMs: number }[] = []
    const start = (member: Mesh, index: number): void => {
      const load = (): Promise<string> => {
        calls.push({ member: index, atMs: t.now })
        return t.sleep(LOAD_MS + spreadMs * (durations.float() - 0.5)).then(() => 'row')
      }
      member.cache('products', { ttl: '1h', loadConcurrency: LIMIT, loadTimeout, load })
    }
    const t: Cluster = await formed(MEMBERS, { seed, start, faults: { delayMsMin: 5, delayMsMax: 10 } })
    const durations = t.random.fork('durations')
    let next = 0
    /** Returns the member of each call in this time. */
    const read = async (forMs: number): Promise<number[]> => {
      const fromMs = t.now
      while (t.now < fromMs + forMs) {
        if (t.isAlive(++next % MEMBERS)) void orOurError(products(t, next % MEMBERS).get(`key ${next}`))
        await t.run(LOAD_MS / LIMIT / 4)
      }
      return calls.filter(({ atMs }) => atMs >= fromMs).map(({ member }) => member)
    }
    return { t, read }
  }

  it('keep all permits in use, and no member gets less than a quarter of an even share', {
    tags: ['long']
  }, async () => {
    // Most requests for a permit expire in the queue, so a share is a matter of chance, and needs many calls to show. If
    // all calls took exactly the same time, the requests of one member could miss the free permits in every round.
    const { read } = await flooded(1145, 2 * LOAD_MS, LOAD_MS / 5)
    await read(6 * LOAD_MS)
    const members = await read(72 * LOAD_MS)
    expect(members.length).toBeGreaterThan(0.9 * 72 * LIMIT)
    const shares = times(MEMBERS, index => members.filter(member => member === index).length)
    expect(Math.min(...shares)).toBeGreaterThanOrEqual(members.length / MEMBERS / 4)
  })

  it('do not exceed the limit by far after a short cut, in which permits have expired', {
    tags: ['long']
  }, async () => {
    const { t, read } = await flooded(1148, LOAD_MS + 50)
    const coordinator = coordinatorOf(t, 'products')
    await read(4 * LOAD_MS)
    t.cut(
      [coordinator],
      times(MEMBERS, index => index).filter(index => index !== coordinator)
    )
    await read(5 * LOAD_MS)
    t.heal()
    expect((await read(LOAD_MS)).length).toBeLessThanOrEqual(2 * LIMIT)
  })

  it('get no more permits from the coordinator before, when a new one has joined', { tags: ['long'] }, async () => {
    const { t, read } = await flooded(1146, 20 * LOAD_MS)
    const coordinator = coordinatorOf(t, 'products')
    t.crash(coordinator)
    await read(8 * LOAD_MS)
    t.restart(coordinator)
    while (coordinatorOf(t, 'products', (coordinator + 1) % MEMBERS) !== coordinator) await read(100)
    await read(LOAD_MS)
    expect((await read(3 * LOAD_MS)).length).toBeLessThanOrEqual(3 * LIMIT)
  })
})

it('thousands of callers that give up in the queue do not overflow the stack of the coordinator', {
  tags: ['long']
}, async () => {
  const loadConcurrency = 3_000
  const load = (): Promise<string> => t.sleep('1s').then(() => 'row')
  const t: Cluster = await withProducts(1, 1147, { load, loadConcurrency })
  const running = times(loadConcurrency, i => products(t, 0).get(`running ${i}`))
  const aborters = times(loadConcurrency, () => new AbortController())
  const queued = Promise.allSettled(aborters.map(({ signal }, i) => products(t, 0).get(`queued ${i}`, { signal })))
  await t.run('100ms')
  for (const aborter of aborters) aborter.abort()
  // The overflow would be an unhandled rejection, which fails the run.
  await t.until(Promise.all([...running, queued]))
  expect(await t.until(products(t, 0).get('later'))).toBe('row')
})

it('all members load again soon after the probe of the circuit breaker has succeeded', async () => {
  let isDown = true
  const load = (): Promise<string> => (isDown ? Promise.reject(new Error('down')) : t.sleep('50ms').then(() => 'row'))
  const t: Cluster = await withProducts(3, 1148, { load, breaker: { failures: 1, openFor: '30s' } })
  const readEverywhere = (nth: number) =>
    t.until(Promise.all(times(3, i => orOurError(products(t, i).get(keysOf(t, i, 3)[nth] as string)))))
  await readEverywhere(0)
  isDown = false
  await t.run('31s')
  expect((await readEverywhere(1)).sort()).toEqual(['row', undefined, undefined])
  await t.run('200ms')
  expect(await readEverywhere(2)).toEqual(['row', 'row', 'row'])
})

it('a member with few loads gets permits, although the questions of others fill the line', {
  tags: ['long']
}, async () => {
  const t: Cluster = await withProducts(5, 1149, { loadConcurrency: 8, loadTimeout: '5s' })
  const load = (): Promise<string> => t.sleep(1_600 + 800 * t.random.float()).then(() => 'row')
  const rare: Promise<unknown>[] = []
  for (let step = 1; step <= 400; step++) {
    for (let busy = 1; busy < 5; busy++) void orOurError(products(t, busy).getOrSet(`${busy} ${step}`, load))
    if (step % 50 === 0) rare.push(orOurError(products(t, 0).getOrSet(`rare ${step}`, load)))
    await t.run(200)
  }
  expect(await t.until(Promise.all(rare))).toContain('row')
})

it.each([0, 1])('a caller of getOrSet waits for no other refresh than that of its key (primary %i)', async primary => {
  const t = await withProducts(2, 9801, { loadConcurrency: 2, staleWhileRevalidate: '2s' })
  const keys = keysOf(t, primary, 80)
  const read = (key: string) => products(t, 0).getOrSet(key, () => t.sleep('200ms').then(() => 'new'))
  await t.until(
    products(t, 0).setMany(
      keys.map(key => [key, 'old']),
      { ttl: '1s' }
    )
  )
  await t.run('1100ms')
  await t.until(Promise.all(keys.map(read)))
  await t.run('2100ms')
  expect(await t.until(read(keys.at(-1) as string), '1s')).toBe('new')
})
