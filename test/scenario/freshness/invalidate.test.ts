/**
 * The origin has changed a row by itself, and listeners report that with `invalidate`. They may do so many times, in any
 * order, and at any member.
 */
import { describe, expect, it } from 'vitest'
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { errorOf, formed, keyOf, mesh, primaryOfKey, times, watch } from '../../support/scenario.ts'

/** Three members and an origin. Member 0 is primary of `key`. */
async function meshWithOrigin(seed: number, options: object = {}, faults: ClusterOptions['faults'] = {}) {
  const origin = { rows: new Map<string, number>(), loads: 0, ms: 5 }
  const load = async (key: string) => {
    origin.loads++
    const row = origin.rows.get(key) ?? 0
    await t.sleep(origin.ms)
    return row
  }
  const start: ClusterOptions['start'] = member => void member.cache('products', { ttl: '1h', ...options, load })
  const t: Cluster = await formed(3, { seed, faults, start })
  const cache = (by: number) => mesh(t, by).cache('products') as unknown as LoadingCache<number>
  const get = (key: string, by = 1) => t.until(cache(by).get(key))
  const invalidate = (key: string, version?: number | bigint | string, by = 2) =>
    t.until(cache(by).invalidate(key, { rowVersion: version }))
  return { t, origin, cache, get, invalidate, key: keyOf(t, 0) }
}

describe('an invalidation with a row version', () => {
  it('drops the value once, however many members repeat it', async () => {
    const { origin, t, cache, get, invalidate, key } = await meshWithOrigin(1200)
    await get(key)
    origin.rows.set(key, 5)
    expect(await invalidate(key, 5)).toBe(true)
    expect(await get(key)).toBe(5)
    const again = await t.until(Promise.all(times(6, i => cache(i % 3).invalidate(key, { rowVersion: 5 }))))
    expect(again).toEqual(times(6, () => false))
    expect([await get(key), origin.loads]).toEqual([5, 2])
  })

  it('does nothing after one with the same or a higher version', async () => {
    const { origin, get, invalidate, key } = await meshWithOrigin(1201)
    origin.rows.set(key, 6)
    expect(await invalidate(key, 6)).toBe(false)
    await get(key)
    for (const version of [5, '6', 6n]) expect(await invalidate(key, version)).toBe(false)
    expect(origin.loads).toBe(1)
    expect([await invalidate(key, 7), await get(key), origin.loads]).toEqual([true, 6, 2])
  })

  it.each([
    [9, 10],
    ['9', '10'],
    ['9', 10n],
    ['099', '100'],
    ['0/9B374D8', '0/16B374D8'],
    ['F/FFFFFFFF', '10/0'],
    [2 ** 53 - 1, 2n ** 53n]
  ])('counts %s as lower than %s', async (low, high) => {
    const { get, invalidate, key } = await meshWithOrigin(1202)
    await get(key)
    expect(await invalidate(key, low)).toBe(true)
    await get(key)
    expect(await invalidate(key, high)).toBe(true)
    await get(key)
    expect(await invalidate(key, low)).toBe(false)
  })

  it('discards an earlier load, but its repetition does not discard a later one', async () => {
    const { t, origin, cache, get, invalidate, key } = await meshWithOrigin(1203)
    origin.ms = 1_000
    const early = watch(t, cache(1).get(key))
    await t.run('500ms')
    origin.rows.set(key, 3)
    expect(await invalidate(key, 3)).toBe(false)
    const late = watch(t, cache(1).get(key))
    await t.run('700ms')
    expect([early.value, late.state]).toEqual([0, 'pending'])
    expect(await invalidate(key, 3)).toBe(false)
    await t.run('1s')
    expect([late.value, await get(key), origin.loads]).toEqual([3, 3, 2])
  })

  it('counts for one key only', async () => {
    const { get, invalidate, key } = await meshWithOrigin(1204)
    await get(key)
    await get('other')
    expect([await invalidate(key, 5), await invalidate('other', 5)]).toEqual([true, true])
  })

  it('is forgotten when the primary dies, so a repetition drops one more value', async () => {
    const { t, origin, get, invalidate, key } = await meshWithOrigin(1205)
    await invalidate(key, 5)
    expect(await get(key)).toBe(0)
    t.crash(0)
    await t.run('10s')
    expect(primaryOfKey(t, key, { by: 1 })).not.toBe(0)
    expect([await invalidate(key, 5), await get(key), await invalidate(key, 5)]).toEqual([true, 0, false])
    expect(origin.loads).toBe(2)
  })

  it('is forgotten after tombstoneTtl', { tags: ['long'] }, async () => {
    const { t, get, invalidate, key } = await meshWithOrigin(1206)
    await invalidate(key, 5)
    await get(key)
    await t.run('59m')
    expect(await invalidate(key, 5)).toBe(false)
    await t.run('2m')
    await get(key)
    expect(await invalidate(key, 5)).toBe(true)
  })

  it('is forgotten after `clear`, so that the origin may count anew', async () => {
    const { t, cache, get, invalidate, key } = await meshWithOrigin(1212)
    await invalidate(key, 5)
    await t.until(cache(2).clear())
    await get(key)
    expect([await invalidate(key, 1), await invalidate(key, 1)]).toEqual([true, false])
  })

  it('is forgotten when another member brings a value that may be older', async () => {
    const { t, origin, cache, key } = await meshWithOrigin(1207, { backups: 2 })
    t.cut([0], [1, 2])
    await t.run('10s')
    origin.rows.set(key, 5)
    expect(await t.until(cache(0).invalidate(key, { rowVersion: 5 }))).toBe(false)
    // The clocks of the two sides may differ by the delay of a message.
    await t.run('1s')
    await t.until(cache(1).set(key, 4))
    t.heal()
    await t.run('20s')
    expect([0, 1].map(by => primaryOfKey(t, key, { by }))).toEqual([0, 0])
    expect(await t.until(cache(0).get(key))).toBe(4)
    expect(await t.until(cache(0).invalidate(key, { rowVersion: 5 }))).toBe(true)
    expect(await t.until(cache(0).get(key))).toBe(5)
  })

  it('waits for the backups again if it is repeated after ERR_MESH_BACKUPS', async () => {
    const { t, cache, get, key } = await meshWithOrigin(1208, { backups: 2 })
    await get(key)
    t.pause(1)
    const error = await errorOf(t, cache(0).invalidate(key, { rowVersion: 5, timeout: '300ms' }))
    expect(error.code).toBe('ERR_MESH_BACKUPS')
    const again = watch(t, cache(0).invalidate(key, { rowVersion: 5, timeout: '30s' }))
    await t.run('100ms')
    expect(again.state).toBe('pending')
    t.resume(1)
    await t.run('20s')
    expect(again.value).toBe(false)
  })

  it('makes the value stale with `soft: true`', async () => {
    const { t, cache, get, key } = await meshWithOrigin(1209, { staleWhileRevalidate: '1m' })
    await get(key)
    expect(await t.until(cache(2).invalidate(key, { rowVersion: 5, soft: true }))).toBe(true)
    expect(await t.until(cache(1).getEntry(key, { load: false }))).toMatchObject({ value: 0, stale: true })
  })

  it.each([-1, 1.5, Number.NaN, 2 ** 53, '', ' 5', '1e3', '2024-01-01', 'x', '-3', '1/', '9'.repeat(65), null, {}])(
    'is refused if its version has no order: %s',
    async version => {
      const { t, cache, key } = await meshWithOrigin(1210)
      const error = await errorOf(t, cache(1).invalidate(key, { rowVersion: version as never }))
      expect(error.code).toBe('ERR_MESH_OPTION')
      expect(error.message).toContain("Expected rowVersion of invalidate of cache 'products' to be a whole number")
      expect(error.message).toContain('take it from a sequence')
    }
  )
})

it('an invalidation without a version drops the value each time, and does not call the writer', async () => {
  const stored: unknown[] = []
  const writer = async (key: unknown, value: unknown) => void stored.push([key, value])
  const { t, cache, get, invalidate, key } = await meshWithOrigin(1211, { writer })
  await t.until(cache(1).set(key, 9))
  expect([await invalidate(key), await invalidate(key), await get(key)]).toEqual([true, false, 0])
  expect(await invalidate(key)).toBe(true)
  expect(stored).toEqual([[key, 9]])
})

it('invalidateMany drops each value, and does not call the writer', async () => {
  const written: string[] = []
  const writer = async (key: string) => void written.push(key)
  const { t, origin, cache, get } = await meshWithOrigin(1212, { writer })
  for (const key of ['lamp', 'desk']) await get(key)
  origin.rows.set('lamp', 25).set('desk', 90)
  expect(await t.until(cache(2).invalidateMany(['lamp', 'missing', 'desk']))).toEqual([true, false, true])
  expect(await t.until(cache(1).getMany(['lamp', 'desk']))).toEqual([25, 90])
  expect(written).toEqual([])
})
