/** `mesh.cached` with the option `key`: the caller runs the function, and the mesh still runs it once. */
import { expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, formed, mesh, times } from '../../support/scenario.ts'

interface Query {
  readonly text: string
  readonly page?: number
}

interface Run {
  readonly member: number
  readonly query: Query
}

/** The function returns the number of its run. */
function searchIn(t: Cluster, member: number, runs: Run[]) {
  const search = async (query: Query): Promise<number> => {
    const run = runs.push({ member, query })
    await t.sleep('20ms')
    return run
  }
  return mesh(t, member).cached('search', search, {
    ttl: '1m',
    staleWhileRevalidate: '1h',
    key: ({ text, page = 1 }) => [text, page]
  })
}

it('runs once in the whole mesh for each key', async () => {
  const t = await formed(3, { seed: 1320 })
  const runs: Run[] = []
  const searches = times(3, member => searchIn(t, member, runs))
  const calls = searches.flatMap(search => [search({ text: 'lamp' }), search({ text: 'lamp', page: 1 })])
  expect(await t.until(Promise.all(calls))).toEqual(times(6, () => 1))
  expect(await t.until(searchIn(t, 0, runs)({ text: 'lamp', page: 2 }))).toBe(2)
})

it('runs in the caller with its original arguments, whichever member is primary', async () => {
  const t = await formed(3, { seed: 1321 })
  const runs: Run[] = []
  for (const member of [1, 2]) searchIn(t, member, runs)
  const search = searchIn(t, 0, runs)
  const queries = times(20, page => ({ text: 'lamp', page }))
  for (const query of queries) await t.until(search(query))
  expect(runs.map(({ member }) => member)).toEqual(times(20, () => 0))
  for (const [i, query] of queries.entries()) expect(runs[i]?.query).toBe(query)
})

it('revalidates a stale result with the arguments of the caller that found it', async () => {
  const t = await formed(2, { seed: 1322 })
  const runs: Run[] = []
  await t.until(searchIn(t, 0, runs)({ text: 'lamp' }))
  await t.run('61s')
  const search = searchIn(t, 1, runs)
  expect(await t.until(search({ text: 'lamp', page: 1 }))).toBe(1)
  await t.run('1s')
  expect(runs.slice(1)).toEqual([{ member: 1, query: { text: 'lamp', page: 1 } }])
  expect(await t.until(search({ text: 'lamp' }))).toBe(2)
})

it('has a cache with the keys that `key` returns', async () => {
  const t = await formed(2, { seed: 1323 })
  const search = searchIn(t, 0, [])
  await t.until(search({ text: 'lamp' }))
  expect(await t.until(search.cache.delete(['lamp', 1]))).toBe(true)
  expect(await t.until(search({ text: 'lamp' }))).toBe(2)
})

it.each([null, undefined])('wraps a function without arguments, and caches its result %s', async result => {
  const t = await formed(1, { seed: 1324 })
  let runs = 0
  const find = () => {
    runs++
    return result
  }
  const banner = mesh(t, 0).cached('banner', find, { ttl: '1m', key: () => 'current' })
  expect([await t.until(banner()), await t.until(banner()), runs]).toEqual([result, result, 1])
})

it('rejects if `key` returns no key', async () => {
  const t = await formed(1, { seed: 1325 })
  const search = searchIn(t, 0, [])
  expect((await errorOf(t, search({} as Query))).code).toBe('ERR_MESH_KEY')
})
