/** One overloaded process does not slow the others (requests.md Q4, near-cache.md N2, loads.md F2). */
import { describe, expect, it } from 'vitest'
import { Outbox } from '../../../lib/cluster/rpc/outbox.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { plant } from '../../support/plant.ts'
import { coordinatorOf, keysOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

const LOAD_MS = 10

/** A mesh that has run for long enough to expect prompt answers. `loads` has the key of each call of the origin. */
async function meshWithLoader(size: number, seed: number, options: object = {}, weights: readonly number[] = []) {
  const loads: string[] = []
  const load = async (key: string): Promise<string> => {
    loads.push(key)
    await t.sleep(LOAD_MS)
    return `row ${key}`
  }
  const t: Cluster = await withProducts(
    size,
    seed,
    { load, ...options },
    { options: index => ({ weight: weights[index] ?? 1 }) }
  )
  await t.run('5s')
  return { t, loads }
}

/** Gives these members turns of a second, and waits until the others know, and their read leases have expired. */
async function overload(t: Cluster, ...indexes: readonly number[]): Promise<void> {
  for (const index of indexes) t.slow(index, '1s')
  await t.run('5100ms')
}

function stragglersSeenBy(t: Cluster, observer: number): number[] {
  const stragglers = mesh(t, observer).members.filter(({ straggler }) => straggler)
  return stragglers.map(({ id }) => t.meshes.findIndex(member => member.id === id)).sort()
}

async function msOf(t: Cluster, call: Promise<unknown>): Promise<number> {
  const beganMs = t.now
  await t.until(call)
  return t.now - beganMs
}

function outboxOf(t: Cluster, index: number): Outbox {
  return (mesh(t, index) as LocalMember).modules.outbox
}

function keyHeldBy(t: Cluster, ...members: readonly number[]): string {
  return keysHeldBy(t, 1, ...members)[0] as string
}

describe('a member is a straggler', () => {
  it('for all members while it has hiccups, even without any calls, and recovers by itself', {
    tags: ['long']
  }, async () => {
    const { t } = await meshWithLoader(4, 1440)
    const views: boolean[] = []
    mesh(t, 1).on('view', members => views.push(members.some(({ straggler }) => straggler)))
    await overload(t, 0)
    expect(times(4, observer => stragglersSeenBy(t, observer))).toEqual([[0], [0], [0], [0]])
    expect(t.meshes.map(member => member.stats().straggling)).toEqual([1, 0, 0, 0])
    t.slow(0, 0)
    await t.run('5100ms')
    expect(times(4, observer => stragglersSeenBy(t, observer))).toEqual([[], [], [], []])
    expect(views).toEqual([true, false])
  })

  it.each([200, 1_000, 2_000])('not after a single pause of %i ms', { tags: ['long'] }, async ms => {
    const { t } = await meshWithLoader(4, 1441)
    const seen = new Set<number>()
    t.world.onStep = () => {
      for (const index of stragglersSeenBy(t, 1)) seen.add(index)
    }
    t.pause(0)
    await t.run(ms)
    t.resume(0)
    await t.run('3s')
    expect([...seen]).toEqual([])
  })

  it.each([
    { size: 2, slow: [0], stragglers: [0] },
    { size: 4, slow: [0, 1], stragglers: [] },
    { size: 8, slow: [0, 1], stragglers: [0, 1] },
    { size: 8, slow: [0, 1, 2], stragglers: [] }
  ])(
    'only if few are slow: $slow of $size make $stragglers',
    { tags: ['long'] },
    async ({ size, slow, stragglers }) => {
      const { t } = await meshWithLoader(size, 1442)
      await overload(t, ...slow)
      expect(stragglersSeenBy(t, size - 1)).toEqual(stragglers)
    }
  )

  it('not if all members with keys are slow, however many clients are prompt', async () => {
    const { t } = await meshWithLoader(8, 1443, {}, [1, 1, 0, 0, 0, 0, 0, 0])
    await overload(t, 0, 1)
    expect(stragglersSeenBy(t, 7)).toEqual([])
  })

  it('no longer if the notice of its recovery is lost', async () => {
    const { t } = await meshWithLoader(4, 1444)
    await overload(t, 0)
    const { post } = Outbox.prototype
    plant(Outbox.prototype, 'post', function (this: Outbox, peer, call, message) {
      return message.type === 'hiccups' && !message.hasHiccups ? undefined : post.call(this, peer, call, message)
    })
    t.slow(0, 0)
    await t.run('6s')
    expect(stragglersSeenBy(t, 1)).toEqual([0])
    await t.run('5s')
    expect(stragglersSeenBy(t, 1)).toEqual([])
  })

  it('and the others warn of it once, if it stays one for ten seconds', async () => {
    const { t } = await meshWithLoader(3, 1445)
    const warnings = t.meshes.map(member => {
      const messages: string[] = []
      member.on('warning', ({ code, message }) => code === 'CACHEMESH_STRAGGLER' && messages.push(message))
      return messages
    })
    await overload(t, 0)
    t.slow(0, 0)
    await t.run('20s')
    expect(warnings).toEqual([[], [], []])
    t.slow(0, '1s')
    await t.run('60s')
    const { name } = mesh(t, 0).members.find(({ self }) => self) ?? {}
    const warning = expect.stringContaining(`${name} is a straggler`)
    expect(warnings).toEqual([[], [warning], [warning]])
  })
})

describe('the keys of a straggler', () => {
  it('are read from their backups, also by getMany and without a loader', async () => {
    const { t, loads } = await meshWithLoader(4, 1450)
    const keys = keysOf(t, 0, 40)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'stored'])))
    await overload(t, 0)
    const cache = products(t, 1)
    const reads = Promise.all([cache.getEntry(keys[0] as string), cache.getMany(keys), cache.hasMany(keys)])
    expect(await msOf(t, reads)).toBeLessThan(10)
    expect(await reads).toMatchObject([{ from: 'backup' }, keys.map(() => 'stored'), keys.map(() => true)])
    expect(loads).toEqual([])
  })

  it('show each write as soon as it has resolved', async () => {
    const { t } = await meshWithLoader(4, 1451)
    const key = keyHeldBy(t, 0, 1)
    await overload(t, 0)
    for (const value of ['first', 'second']) {
      await t.until(products(t, 2).set(key, value))
      expect(await t.until(Promise.all([1, 2, 3].map(i => products(t, i).get(key))))).toEqual([value, value, value])
    }
  })

  it.each(['get', 'getOrSet'])('are loaded after 150 ms by a %s that misses, and get stored', async call => {
    const { t, loads } = await meshWithLoader(4, 1452)
    const key = keyHeldBy(t, 0, 1)
    const load = (): string => `row ${loads.push(key)}`
    const read = () => (call === 'get' ? products(t, 2).get(key) : products(t, 2).getOrSet(key, load))
    await overload(t, 0)
    // These reads wait for the straggler, and teach the reader that its answers take a second.
    for (let i = 0; i < 3; i++) await t.until(products(t, 2).has(key))
    expect(await msOf(t, read())).toBeLessThan(150 + LOAD_MS + 5)
    await t.run('5s')
    expect(await msOf(t, read())).toBeLessThan(10)
    expect(loads).toEqual([key, key])
  })

  it('are loaded one load at a time if the origin is slow, and no read gets a row from before it began', async () => {
    const { t } = await meshWithLoader(4, 1454)
    const key = keyHeldBy(t, 0, 1)
    const loads = { running: 0, runningMax: 0, completed: 0 }
    const load = async (): Promise<number> => {
      const readAtMs = t.now
      loads.runningMax = Math.max(loads.runningMax, ++loads.running)
      await t.sleep(400)
      loads.running--
      loads.completed++
      return readAtMs
    }
    const ageOfRowMs = async (): Promise<number> => {
      const beganMs = t.now
      return beganMs - ((await products(t, 2).getOrSet(key, load)) as number)
    }
    await overload(t, 0)
    // The straggler is in a long turn, so only local loads answer.
    t.pause(0)
    const reads: Promise<number>[] = []
    while (reads.length < 30) {
      reads.push(ageOfRowMs())
      await t.run('20ms')
    }
    const agesMs = await t.until(Promise.all(reads))
    expect(Math.max(...agesMs)).toBeLessThanOrEqual(0)
    expect(loads).toEqual({ running: 0, runningMax: 1, completed: 3 })
  })

  it.each([
    ['the cache has no backups', { backups: 0 }, [0]],
    ['writes do not wait for the backups', { backupAcks: 0 }, [0]],
    ['their backup is a straggler too', {}, [0, 1]]
  ])('are still requested from it if %s', { tags: ['long'] }, async (_, options, slow) => {
    const { t } = await meshWithLoader(8, 1453, options)
    const key = keyHeldBy(t, 0, 1)
    await t.until(products(t, 1).set(key, 'stored'))
    await overload(t, ...slow)
    expect(stragglersSeenBy(t, 2)).toEqual(slow)
    expect(await t.until(products(t, 2).get(key, { load: false }))).toBe('stored')
    expect(mesh(t, 2).stats().failoversTotal).toBe(0)
  })
})

describe('the loads of a straggler', () => {
  it('pass to a prompt member that needs the same key', async () => {
    const { t } = await meshWithLoader(4, 1460)
    const key = keyHeldBy(t, 1, 2)
    await overload(t, 0)
    const slow = watch(
      t,
      products(t, 0).getOrSet(key, () => 'from the straggler')
    )
    await t.run('1s')
    expect(mesh(t, 1).stats().loadsInProgress).toBe(1)
    const prompt = products(t, 3).getOrSet(key, () => 'from a prompt member')
    expect(await msOf(t, prompt)).toBeLessThan(10)
    await t.run('5s')
    expect(slow.state).toBe('fulfilled')
    expect(await t.until(products(t, 2).get(key))).toBe('from a prompt member')
  })

  it('are not needed for permits, although it coordinates them', async () => {
    const { t } = await meshWithLoader(4, 1461, { loadConcurrency: 8 })
    const coordinator = coordinatorOf(t, 'products')
    const reader = (coordinator + 1) % 4
    await overload(t, coordinator)
    const reads = keysOf(t, reader, 8).map(key => products(t, reader).get(key))
    // The even share of a member is two loads at a time.
    expect(await msOf(t, Promise.all(reads))).toBeCloseTo(4 * LOAD_MS, -1)
  })
})

describe('the near copies of a straggler', () => {
  /** Member 0 reads the key ten times a second, for as long as the test runs. */
  function keepReading(t: Cluster, key: string): { from: string | undefined; value: unknown } {
    const last = { from: undefined, value: undefined }
    const read = (): void => {
      watch(
        t,
        products(t, 0)
          .getEntry(key)
          .then(entry => Object.assign(last, entry))
      )
      t.world.after(100, undefined, read)
    }
    read()
    return last
  }

  it.each([
    ['has keys', 1],
    ['has no keys', 0]
  ])('delay no write if it %s, and answer again when it has recovered', async (_, weight) => {
    const { t } = await meshWithLoader(4, 1470, {}, [weight, 1, 1, 1])
    const key = keyHeldBy(t, 1, 2)
    await t.until(products(t, 1).set(key, 0))
    const last = keepReading(t, key)
    await overload(t, 0)
    for (let value = 1; value <= 10; value++) {
      expect(await msOf(t, products(t, 3).set(key, value))).toBeLessThan(10)
      await t.run('450ms')
    }
    expect(last.from).not.toBe('near')
    t.slow(0, 0)
    await t.run('5400ms')
    expect(last).toMatchObject({ from: 'near', value: 10 })
  })

  it('stay if its data thread confirms the invalidations', async () => {
    const { t } = await meshWithLoader(4, 1471, {}, [0, 1, 1, 1])
    const key = keyHeldBy(t, 1, 2)
    await t.until(products(t, 1).set(key, 0))
    outboxOf(t, 3).post(mesh(t, 1).id, 0, { type: 'confirmsFor', holder: mesh(t, 0).id })
    t.slow(0, '300ms')
    await t.run('5s')
    // A slow reader hedges its reads, and only a reply of the primary leaves a near copy.
    const sources: unknown[] = []
    while (sources.length < 10) sources.push((await t.until(products(t, 0).getEntry(key)))?.from)
    expect(stragglersSeenBy(t, 1)).toEqual([0])
    expect(sources[sources.indexOf('primary') + 1]).toBe('near')
  })
})

it('a read that bypasses a straggler returns to it if the backup blocks, and calls no loader', async () => {
  const { t, loads } = await meshWithLoader(4, 14_490, { near: false })
  const [key] = keysHeldBy(t, 1, 0, 1) as [string]
  await t.until(products(t, 2).get(key))
  await overload(t, 0)
  t.slow(0, 0)
  await t.run('1100ms')
  expect(stragglersSeenBy(t, 2)).toEqual([0])
  t.pause(1)
  expect(await t.until(products(t, 2).get(key))).toBe(`row ${key}`)
  expect(loads).toEqual([key])
})
