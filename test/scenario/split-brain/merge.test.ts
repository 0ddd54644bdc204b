/** Both sides of a split write the same keys. The later value stays, or the cache merges both. */
import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Key } from '../../../lib/base/codec/keys.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

const KEYS = times(40, i => `key-${i}`)
type Merge = CacheOptions<string[], Key>['merge']

const baskets = (t: Cluster, index: number) => mesh(t, index).cache<string[]>('baskets')

/** Writes during a split, and returns all values that the members read after it. */
async function valuesAfterSplit(
  merge: Merge,
  write: (t: Cluster) => Promise<unknown>,
  afterMs = 10_000
): Promise<Set<string>> {
  const start = (member: Mesh): unknown => member.cache<string[]>('baskets', { ttl: '1h', backups: 1, merge })
  const t = await formed(5, { seed: 8400, start })
  await t.until(baskets(t, 0).setMany(KEYS.map(key => [key, ['bread']] as const)))
  await t.run('2s')
  t.cut([0, 1], [2, 3, 4])
  await t.run(afterMs)
  await write(t)
  t.heal()
  await t.run('15s')
  const found = await Promise.all([0, 1, 2, 3, 4].map(index => t.until(baskets(t, index).getMany(KEYS))))
  return new Set(found.flat().map(value => JSON.stringify(value)))
}

const writeOnBothSides = async (t: Cluster): Promise<void> => {
  await t.until(baskets(t, 0).setMany(KEYS.map(key => [key, ['bread', 'milk']] as const)))
  await t.run('1s')
  await t.until(baskets(t, 3).setMany(KEYS.map(key => [key, ['bread', 'eggs']] as const)))
}

/** Some writes wait until their side has declared the members of the other side dead. */
const writeWithLongTimeout = async (t: Cluster): Promise<void> => {
  const setAll = (index: number, item: string): Promise<unknown>[] =>
    KEYS.map(key => baskets(t, index).set(key, ['bread', item], { timeout: '15s' }))
  await t.until(Promise.all([...setAll(0, 'milk'), ...setAll(3, 'eggs')]))
}

describe('a key written during a split', () => {
  it('has the later value in all members', { tags: ['long'] }, async () => {
    expect(await valuesAfterSplit('latest', writeOnBothSides)).toEqual(new Set(['["bread","eggs"]']))
  })

  it('lasts as long as either side wants if both have written the same value', async () => {
    const writeAlike = async (t: Cluster): Promise<void> => {
      await t.until(
        baskets(t, 0).setMany(
          KEYS.map(key => [key, ['milk']] as const),
          { ttl: '1h' }
        )
      )
      await t.until(
        baskets(t, 3).setMany(
          KEYS.map(key => [key, ['milk']] as const),
          { ttl: '10s' }
        )
      )
    }
    expect(await valuesAfterSplit('latest', writeAlike)).toEqual(new Set(['["milk"]']))
  })

  it('has the merged value if the cache has a merge function', async () => {
    const union: Merge = (a, b) => [...new Set([...a.value, ...b.value])].sort()
    expect(await valuesAfterSplit(union, writeOnBothSides)).toEqual(new Set(['["bread","eggs","milk"]']))
  })

  it('has the merged value even if no member had noticed the split yet', async () => {
    const union: Merge = (a, b) => [...new Set([...a.value, ...b.value])].sort()
    expect(await valuesAfterSplit(union, writeWithLongTimeout, 10)).toEqual(new Set(['["bread","eggs","milk"]']))
  })

  it('is not merged if only one side has written it', async () => {
    const merged: string[] = []
    const recordingMerge: Merge = (a, b) => {
      merged.push(`${a.value} ${b.value}`)
      return a.value
    }
    const writeOnOneSide = (t: Cluster) => t.until(baskets(t, 0).setMany(KEYS.map(key => [key, ['milk']] as const)))
    expect(await valuesAfterSplit(recordingMerge, writeOnOneSide)).toEqual(new Set(['["milk"]']))
    expect(merged).toEqual([])
  })

  const throwingMerge: Merge = () => {
    throw new Error('no')
  }
  const laterMerge = (() => Promise.resolve(['rum'])) as unknown as Merge

  it.each([
    ['throws', throwingMerge],
    ['returns a promise', laterMerge]
  ])('has the later value if the merge function %s', { tags: ['long'] }, async (_, merge) => {
    expect(await valuesAfterSplit(merge, writeOnBothSides)).toEqual(new Set(['["bread","eggs"]']))
  })
})

describe('two values that meet after a split', () => {
  type Step = (cache: Cache<string[]>) => Promise<unknown>
  const setAll =
    (item: string, options = {}): Step =>
    cache =>
      cache.setMany(
        KEYS.map(key => [key, [item]] as const),
        options
      )

  /** Member 0 takes the first step, and member 1 the others. Returns the different entries after the split. */
  async function entriesAfter(steps: readonly Step[], options = {}): Promise<unknown[]> {
    const merge: Merge = (a, b) => [...new Set([...a.value, ...b.value])].sort()
    const t = await formed(2, {
      seed: 8401,
      start: member => member.cache('baskets', { ttl: '1h', merge, ...options })
    })
    t.cut([0], [1])
    await t.run('10s')
    for (const [i, step] of steps.entries()) {
      await t.until(step(baskets(t, Math.min(i, 1))))
      await t.run(100)
    }
    t.heal()
    await t.run('1m')
    const entries = await t.until(Promise.all(KEYS.map(key => baskets(t, 0).getEntry(key))))
    const shown = entries.flatMap(entry =>
      entry ? [{ value: entry.value, tags: entry.tags, stale: entry.stale }] : []
    )
    return [...new Map(shown.map(entry => [JSON.stringify(entry), entry])).values()]
  }

  it('are not merged if one was cleared', async () => {
    expect(await entriesAfter([setAll('milk'), cache => cache.clear(), setAll('eggs')])).toMatchObject([
      { value: ['eggs'] }
    ])
  })

  it('are not merged if the tag of one was invalidated', async () => {
    const steps: Step[] = [setAll('milk'), setAll('eggs', { tags: ['x'] }), cache => cache.invalidateTag('x')]
    expect(JSON.stringify(await entriesAfter(steps))).not.toContain('eggs')
  })

  it('get the tags of both, and the longer lifetime', async () => {
    const entries = await entriesAfter([setAll('milk', { tags: ['a'], ttl: '30s' }), setAll('eggs', { tags: ['b'] })])
    expect(entries).toEqual([{ value: ['eggs', 'milk'], tags: ['a', 'b'], stale: false }])
  })

  it('are not merged if they have too many tags together', async () => {
    const steps = ['milk', 'eggs'].map(item => setAll(item, { tags: times(33, i => `${item} ${i}`) }))
    expect(await entriesAfter(steps)).toMatchObject([{ value: ['eggs'] }])
  })

  it('stay stale after a soft delete', async () => {
    const steps: Step[] = [setAll('milk'), setAll('eggs'), cache => cache.deleteMany(KEYS, { soft: true })]
    expect(await entriesAfter(steps, { staleIfError: '1h' })).toMatchObject([{ value: ['eggs'], stale: true }])
  })

  it('are not merged if they were loaded', async () => {
    let row = ['old']
    const read: Step = cache => cache.getMany(KEYS)
    const change: Step = cache => {
      row = ['new']
      return cache.deleteMany(KEYS)
    }
    expect(await entriesAfter([read, change, read], { load: () => row })).toMatchObject([{ value: ['new'] }])
  })
})

it('a merge that returns a rejected promise is logged, and does not crash the process', async () => {
  const merge = (() => Promise.reject(new Error('no'))) as unknown as Merge
  const codes: string[] = []
  await valuesAfterSplit(merge, t => {
    for (const member of t.meshes) member.on('warning', ({ code }) => codes.push(code))
    return writeOnBothSides(t)
  })
  expect(codes).toContain('CACHEMESH_MERGE')
})

it('a merge whose result fits into no message leaves the later value, with its backup', async () => {
  const merge = (a: { value: string }, b: { value: string }): string => a.value + b.value
  const start = (member: Mesh): unknown => member.cache('pages', { ttl: '1h', maxValueBytes: '14mb', merge })
  const t = await formed(2, { seed: 8402, start, options: { memory: '200mb' } })
  t.cut([0], [1])
  await t.run('10s')
  for (const index of [0, 1]) await t.until(mesh(t, index).cache('pages').set('k', String(index).repeat(8e6)))
  t.heal()
  await t.run('15s')
  const page = await t.until(mesh(t, 0).cache<string>('pages').get('k'))
  expect([page?.length, t.meshes.map(member => member.stats().partitionsWithoutBackup)]).toEqual([8e6, [0, 0]])
})
