/**
 * A hot key is read far more often than all others. Near copies answer these reads, and their holders report them. So
 * the primary serves hardly any request for the key, and still knows that it is hot.
 */
import { describe, expect, it, vi } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import { COUNTERS_MAX } from '../../../lib/cache/near-cache/hot-key-tracker.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { mesh, products, times, weighing, withProducts } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

const READS_PER_SECOND = 250

type Call = (cache: Cache<unknown>) => Promise<unknown>
const get: Call = cache => cache.get('k')

/** Member 0 is the primary of all keys. `rates` collects its `hot` events. */
async function startMesh(seed: number, cache: { near?: boolean } = {}) {
  assumeWorkingLoaders()
  const t = await withProducts(3, seed, { load: () => 'row', ...cache }, { options: weighing([1, 0, 0]) })
  const rates: number[] = []
  products(t, 0).on('hot', ({ perSecond }) => void rates.push(perSecond))
  return { t, rates }
}

async function readSteadily(t: Cluster, seconds: number, { perSecond = READS_PER_SECOND, read = get, by = [1] } = {}) {
  for (let i = 0; i < seconds * perSecond; i++)
    await Promise.all([...by.map(member => read(products(t, member))), t.run(1_000 / perSecond)])
}

function expectHottest(t: Cluster, perSecond: number): void {
  const [hottest] = mesh(t, 0).hotKeys()
  expect(hottest).toMatchObject({ cache: 'products', key: 'k' })
  expect(hottest?.perSecond).toBeGreaterThan(0.7 * perSecond)
  // The last window may get two reports of a holder. That alone adds 30 % to the moving average.
  expect(hottest?.perSecond).toBeLessThan(1.4 * perSecond)
  expect(hottest?.bytesPerSecond).toBeGreaterThan(hottest?.perSecond as number)
  expect(mesh(t, 0).stats().hotKeys).toBe(1)
}

describe('a hot key', () => {
  it.each<[string, Call]>([
    ['get', get],
    ['getMany', cache => cache.getMany(['k'])],
    ['allowStale: false', cache => cache.get('k', { allowStale: false })]
  ])('that is read with %s costs one request for each lease, and shows its real rate', async (_, read) => {
    const { t, rates } = await startMesh(9630)
    await readSteadily(t, 5, { read })
    expect(mesh(t, 1).stats().readsPrimaryTotal).toBeLessThanOrEqual(3)
    expectHottest(t, READS_PER_SECOND)
    expect(rates).toHaveLength(1)
  })

  it('shows the reads of all other members, and only at its primary', async () => {
    const { t } = await startMesh(9601)
    await readSteadily(t, 4, { by: [0, 1, 2] })
    expectHottest(t, 2 * READS_PER_SECOND)
    expect(mesh(t, 1).hotKeys()).toEqual([])
  })

  it('is found in a cache without copies too', async () => {
    const { t } = await startMesh(9603, { near: false })
    await readSteadily(t, 2)
    expectHottest(t, READS_PER_SECOND)
    expect(mesh(t, 1).stats().readsNearTotal).toBe(0)
  })

  it('cools down without reads', async () => {
    const { t } = await startMesh(9602)
    await readSteadily(t, 2)
    expect(mesh(t, 0).stats().hotKeys).toBe(1)
    await t.run('30s')
    expect([mesh(t, 0).stats().hotKeys, mesh(t, 0).hotKeys()]).toEqual([0, []])
  })

  it.each([
    ['its primary sets', (t: Cluster) => products(t, 0).set('k', 'new')],
    ['its reader sets', (t: Cluster) => products(t, 1).set('k', 'new')],
    ['its primary deletes', (t: Cluster) => products(t, 0).delete('k')]
  ])('shows its real rate and stays hot, although %s it five times a second', async (_, write) => {
    const { t, rates } = await startMesh(9634)
    for (const _ of times(25, i => i)) {
      await t.until<unknown>(write(t))
      await readSteadily(t, 0.2)
    }
    expectHottest(t, READS_PER_SECOND)
    expect(rates).toHaveLength(1)
  })

  it('gets a counter, although other keys have all of them', async () => {
    const { t } = await startMesh(9633)
    const others = times(2 * COUNTERS_MAX, i => `other ${i}`)
    const readAll = (keys: string[]) => (cache: Cache<unknown>) => Promise.all(keys.map(key => cache.get(key)))
    await readSteadily(t, 3, { perSecond: 20, read: readAll(others) })
    await readSteadily(t, 5, { perSecond: 20, read: readAll([...others, ...times(50, () => 'star')]) })
    expect(mesh(t, 0).hotKeys()[0]?.key).toBe('star')
  })
})

describe('the `hot` event, although holders report their reads late and all at once,', () => {
  it('does not show a rate above the real one', async () => {
    const { t, rates } = await startMesh(9632)
    await readSteadily(t, 4, { perSecond: 200 })
    expect(rates).toHaveLength(1)
    expect(rates[0]).toBeLessThan(1.1 * 200)
  })

  it('does not come for a key that is read too seldom', async () => {
    const { t, rates } = await startMesh(9632)
    await readSteadily(t, 8, { perSecond: 40 })
    expect(rates).toEqual([])
  })
})

it('the reports of a key that is not hot share the frames of the reads that renew the lease', async () => {
  const { t } = await startMesh(9635)
  const post = vi.spyOn((mesh(t, 1) as LocalMember).modules.outbox, 'post')
  await readSteadily(t, 10, { perSecond: 4 })
  // The messages of one frame have the same `Departure`.
  const framesWith = (type: string) =>
    post.mock.calls.flatMap(([, , message], i) => (message.type === type ? [post.mock.results[i]?.value] : []))
  const reports = new Set(framesWith('nearReads'))
  expect(reports.size).toBeGreaterThanOrEqual(4)
  expect(reports.difference(new Set(framesWith('read'))).size).toBe(0)
})
