import { describe, expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, keyOf, mesh, orOurError, times, watch, withProducts } from '../../support/scenario.ts'

async function startFailing(seed: number, options = {}) {
  const origin = { calls: [] as number[], down: true }
  const t: Cluster = await withProducts(3, seed, {
    ...options,
    load: () => {
      origin.calls.push(t.now)
      if (origin.down) throw Object.assign(new Error('down'), { code: 'E_DOWN' })
      return 'row'
    }
  })
  return { t, origin, key: keyOf(t, 0), cache: (by: number) => mesh(t, by).cache<string>('products') }
}

describe('a key whose load has failed', () => {
  it('is not loaded for 100 ms, and each further failure doubles the pause, up to 5 s', {
    tags: ['long']
  }, async () => {
    const { t, origin, key, cache } = await startFailing(950)
    for (let i = 0; i < 3_000; i++) {
      await Promise.all(times(3, by => orOurError(cache(by).get(key))).concat(t.run('10ms') as never))
    }
    const gapsMs = origin.calls.slice(1).map((at, i) => at - (origin.calls[i] as number))
    // Each pause ends with two attempts, in two members.
    for (const ms of gapsMs.filter((_, i) => i % 2 === 0)) expect(ms).toBeLessThan(20)
    const pausesMs = gapsMs.filter((_, i) => i % 2 === 1)
    expect(pausesMs.slice(0, 6).map(ms => Math.round(ms / 100) * 100)).toEqual([100, 200, 400, 800, 1_600, 3_200])
    for (const ms of pausesMs.slice(6)) expect(Math.round(ms / 100) * 100).toBe(5_000)
  })

  it('gives its callers ERR_MESH_LOAD, and later callers ERR_MESH_BACKOFF with the same cause', async () => {
    const { t, origin, key, cache } = await startFailing(951, { errorBackoff: '1s' })
    const errors = await Promise.all([0, 1, 2].map(by => errorOf(t, cache(by).get(key))))
    expect(errors.map(({ code }) => code)).toContain('ERR_MESH_LOAD')
    await t.run('10ms')
    for (const by of [0, 1, 2]) {
      const error = await errorOf(t, cache(by).get(key))
      expect(error).toMatchObject({
        code: 'ERR_MESH_BACKOFF',
        retryable: true,
        cause: { message: 'down', code: 'E_DOWN' }
      })
      expect(error.message).toMatch(/The last 2 loads of this key failed \(down\), so the key is in backoff for \d+ ms/)
    }
    expect(origin.calls).toHaveLength(2)
    expect(mesh(t, 0).stats().loadsBackedOffTotal).toBeGreaterThanOrEqual(3)
  })

  it.each(['set', 'delete', 'clear'] as const)('is loaded again after a %s, before the pause is over', async how => {
    const { t, origin, key, cache } = await startFailing(952, { errorBackoff: '5s' })
    await errorOf(t, cache(1).get(key))
    if (how === 'set') await t.until(cache(2).set(key, 'mended', { ttl: '1s' }))
    else if (how === 'delete') await t.until(cache(2).delete(key))
    else await t.until(cache(2).clear())
    origin.down = false
    await t.run('1100ms')
    expect([await t.until(cache(1).get(key)), origin.calls.length]).toEqual(['row', 2])
  })

  it('does not keep other keys from being loaded', async () => {
    const { t, origin, key, cache } = await startFailing(953, { errorBackoff: '5s' })
    await errorOf(t, cache(1).get(key))
    origin.down = false
    expect(await t.until(cache(1).get(`${key}-other`))).toBe('row')
  })

  it('is not loaded by callers with their own loader either, until the pause is over', async () => {
    const { t, key, cache } = await startFailing(954, { errorBackoff: '1s' })
    const failingLoader = () => Promise.reject(new Error('own'))
    for (const by of [0, 1]) {
      expect((await errorOf(t, cache(by).getOrSet(key, failingLoader))).code).toBe('ERR_MESH_LOAD')
      // The primary receives the failure a moment after the caller.
      await t.run('10ms')
    }
    const second = cache(2).getOrSet(key, () => 'row')
    expect((await errorOf(t, second)).code).toBe('ERR_MESH_BACKOFF')
    await t.run('1s')
    expect(await t.until(cache(2).getOrSet(key, () => 'row'))).toBe('row')
  })

  it('begins with the shortest pause again after a successful load', async () => {
    const { t, origin, key, cache } = await startFailing(955, { ttl: '10ms', jitter: 0 })
    for (let i = 0; i < 3; i++) {
      watch(t, cache(1).get(key))
      await t.run('450ms')
    }
    origin.down = false
    expect(await t.until(cache(1).get(key))).toBe('row')
    await t.run('20ms')
    origin.down = true
    await errorOf(t, cache(1).get(key))
    await t.run('105ms')
    origin.down = false
    expect(await t.until(cache(1).get(key))).toBe('row')
  })
})
