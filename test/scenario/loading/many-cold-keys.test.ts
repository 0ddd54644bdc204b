/** Many missing keys at once wait their turn at the origin. No call fails, and others are loaded meanwhile. */
import { describe, expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, products, times, watch } from '../../support/scenario.ts'

const LOAD_MS = 20

function startMesh(seed: number, size: number, loaders: readonly number[]): Promise<Cluster> {
  const t: Promise<Cluster> = formed(size, {
    seed,
    start: (member, index) => {
      const load = async (key: string): Promise<string> => {
        await (await t).sleep(LOAD_MS)
        return `row ${key}`
      }
      member.cache('products', {
        ttl: '1h',
        loadConcurrency: 20,
        ...(loaders.includes(index) ? { load } : {})
      } as never)
    }
  })
  return t
}

const getRows = (t: Cluster, by: number, name: string, count: number): Promise<unknown> =>
  products<string>(t, by).getMany(times(count, i => `${name}-${i}`))

it('a burst of single reads of different missing keys succeeds, however few calls the origin takes', {
  tags: ['long']
}, async () => {
  const t = await startMesh(
    8902,
    10,
    times(10, i => i)
  )
  const reads = times(1_500, i => products<string>(t, i % 10).get(`k-${i}`))
  expect(await t.until(Promise.all(reads))).toEqual(times(1_500, i => `row k-${i}`))
})

describe('getMany of missing keys', () => {
  it('loads all of them while other calls run, and single reads succeed too', { tags: ['long'] }, async () => {
    const t = await startMesh(8900, 3, [0, 1, 2])
    const batches = times(12, i => watch(t, getRows(t, i % 3, `batch${i}`, 150)))
    await t.run('50ms')
    const singleReads = times(20, i => watch(t, products<string>(t, i % 3).get(`single-${i}`)))
    await t.until(Promise.allSettled([...batches, ...singleReads].map(({ promise }) => promise)))
    expect([...batches, ...singleReads].map(({ error }) => String(error)).filter(text => text !== 'undefined')).toEqual(
      []
    )
  })

  it('loads all of them if only the calling member has a loader', { tags: ['long'] }, async () => {
    const t = await startMesh(8901, 12, [0])
    expect(await t.until(getRows(t, 0, 'k', 300))).toEqual(times(300, i => `row k-${i}`))
  })
})
