import { describe, expect, it } from 'vitest'
import type { LoadContext } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keyOf, mesh, products, watch, withProducts } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

/** An origin whose loads settle when the test answers them, or when their signal aborts. */
class SlowOrigin {
  readonly signals: AbortSignal[] = []
  readonly #settle: ((row: string) => void)[] = []

  load = (_: unknown, { signal }: Pick<LoadContext, 'signal'>): Promise<string> => {
    this.signals.push(signal)
    return new Promise((resolve, reject) => {
      this.#settle.push(resolve)
      signal.addEventListener('abort', () => reject(signal.reason))
    })
  }

  answer(row: string): void {
    for (const settle of this.#settle) settle(row)
  }

  get aborted(): boolean[] {
    return this.signals.map(({ aborted }) => aborted)
  }
}

/** Starts callers in several members that wait for one load, at member 0 or under its lease. Each can give up. */
async function startWaiting(seed: number, members: readonly number[], { isLeased = false } = {}) {
  assumeWorkingLoaders()
  const origin = new SlowOrigin()
  const t: Cluster = await withProducts(3, seed, isLeased ? { ttl: '1h' } : { ttl: '1h', load: origin.load as never })
  const key = keyOf(t, 0)
  const callers = []
  for (const member of members) {
    const aborter = new AbortController()
    const cache = mesh(t, member).cache<string>('products')
    const { signal } = aborter
    const read = isLeased ? cache.getOrSet(key, c => origin.load(0, c), { signal }) : cache.get(key, { signal })
    const watched = watch(t, read)
    callers.push({ watched, giveUp: () => aborter.abort(new Error('enough')) })
    await t.run('20ms')
  }
  return { t, key, origin, callers }
}

describe('a load at the primary', () => {
  it.each([
    ['in their order', [0, 1, 2]],
    ['in reverse order', [2, 1, 0]],
    ['the second one first', [1, 0, 2]]
  ])('is aborted only when all its callers in the mesh have given up, %s', async (_, order) => {
    const { t, origin, callers } = await startWaiting(940, [1, 0, 2])
    for (const [givenUp, caller] of order.entries()) {
      expect(origin.aborted, `${givenUp} have given up`).toEqual([false])
      callers[caller]?.giveUp()
      await t.run('50ms')
    }
    expect(origin.aborted).toEqual([true])
    expect(t.meshes.map(member => member.stats().loadsInProgress)).toEqual([0, 0, 0])
    const results = t.meshes.map(member => member.cache('products').stats().loads.miss)
    expect(results.reduce((sum, { failed, timeout }) => sum + failed + timeout, 0)).toBe(0)
    expect(callers.map(({ watched }) => (watched.error as Error).message)).toEqual(['enough', 'enough', 'enough'])
  })

  it('goes on for a later caller after the first ones have given up', async () => {
    const { t, key, origin, callers } = await startWaiting(941, [1, 2])
    callers[0]?.giveUp()
    await t.run('50ms')
    const lateRead = products<string>(t, 1).getOrSet(key, context => origin.load(0, context))
    const late = watch(t, lateRead)
    await t.run('50ms')
    callers[1]?.giveUp()
    await t.run('50ms')
    expect(origin.aborted).toEqual([false])
    origin.answer('row')
    await t.run('50ms')
    expect([late.value, await t.until(products(t, 0).get(key))]).toEqual(['row', 'row'])
  })

  it('does not keep others from loading the key again after it was aborted', async () => {
    const { t, key, origin, callers } = await startWaiting(942, [1])
    callers[0]?.giveUp()
    await t.run('50ms')
    const secondRead = products<string>(t, 2).getOrSet(key, context => origin.load(0, context))
    const second = watch(t, secondRead)
    await t.run('50ms')
    expect(origin.aborted).toEqual([true, false])
    origin.answer('row')
    await t.run('50ms')
    expect(second.value).toBe('row')
  })
})

describe('a load under a lease', () => {
  it('goes on after all its callers have given up, and later ones get its value', async () => {
    const { t, key, origin, callers } = await startWaiting(946, [1, 2], { isLeased: true })
    for (const { giveUp } of callers) giveUp()
    await t.run('1s')
    const late = watch(
      t,
      products<string>(t, 1).getOrSet(key, context => origin.load(0, context))
    )
    await t.run('50ms')
    expect(origin.aborted).toEqual([false])
    origin.answer('row')
    await t.run('50ms')
    expect([late.value, await t.until(products(t, 0).get(key))]).toEqual(['row', 'row'])
    expect(origin.signals).toHaveLength(1)
  })

  it('goes on for callers in its own process after the primary has crashed', async () => {
    const { t, origin, callers } = await startWaiting(945, [1], { isLeased: true })
    t.crash(0)
    await t.run('5s')
    expect([origin.aborted, callers[0]?.watched.state]).toEqual([[false], 'pending'])
    origin.answer('row')
    await t.run('50ms')
    expect(callers[0]?.watched.value).toBe('row')
  })
})

it('a load without a primary is aborted when its last caller gives up', async () => {
  const origin = new SlowOrigin()
  const t = await withProducts(2, 943, { load: origin.load as never }, { options: { weight: 0 } })
  const aborters = [new AbortController(), new AbortController()]
  const reads = aborters.map(({ signal }) => watch(t, products(t, 0).get('k', { signal })))
  await t.run('2s')
  expect(origin.aborted).toEqual([false])
  aborters[0]?.abort()
  await t.run('10ms')
  expect(origin.aborted).toEqual([false])
  aborters[1]?.abort()
  await t.run('10ms')
  expect([origin.aborted, reads.map(({ state }) => state)]).toEqual([[true], ['rejected', 'rejected']])
})

it('a refresh in the background goes on although no caller waits for it', async () => {
  const origin = new SlowOrigin()
  const t = await withProducts(3, 944, {
    ttl: '1s',
    jitter: 0,
    staleWhileRevalidate: '1h',
    load: origin.load as never
  })
  const key = keyOf(t, 0)
  const first = watch(t, products(t, 1).get(key))
  await t.run('50ms')
  origin.answer('old')
  await t.run('2s')
  expect([first.value, await t.until(products(t, 1).get(key))]).toEqual(['old', 'old'])
  await t.run('1s')
  expect(origin.aborted).toEqual([false, false])
  origin.answer('new')
  await t.run('50ms')
  expect(await t.until(products(t, 2).get(key))).toBe('new')
})

it.each([
  ['at the primary', 1],
  ['without a primary', 0]
])('a loader %s may read its key again when its signal aborts', async (_, weight) => {
  let again: Promise<unknown> | undefined
  const load = (key: string, { signal }: LoadContext): unknown => {
    if (again !== undefined) return 'row'
    signal.addEventListener('abort', () => {
      again = products(t, 0).get(key)
    })
    return new Promise(() => {})
  }
  const t: Cluster = await withProducts(1, 947, { load }, { options: { weight } })
  const hasty = watch(t, products(t, 0).get('k', { timeout: '1s' }))
  await t.run('2s')
  expect(hasty.state).toBe('rejected')
  expect(await t.until(again as Promise<unknown>)).toBe('row')
})

it('a load that has waited in the queue goes on without callers for as long again, and is then aborted', async () => {
  const origin = new SlowOrigin()
  const t = await withProducts(1, 948, { load: origin.load as never, loadConcurrency: 1 })
  watch(t, products(t, 0).get('first', { timeout: '900ms' }))
  watch(t, products(t, 0).get('second', { timeout: '1s' }))
  await t.run('1500ms')
  expect(origin.aborted).toEqual([true, false])
  await t.run('500ms')
  expect(origin.aborted).toEqual([true, true])
})
