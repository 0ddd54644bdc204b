import { describe, expect, it } from 'vitest'
import { errorOf, formed, keyOf, mesh, products, watch, withProducts } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

describe('explain', () => {
  it('shows a key before, during and after its load, after a failure and after a delete', async () => {
    assumeWorkingLoaders()
    const origin = { down: false }
    const t = await withProducts(3, 990, {
      ttl: '10s',
      jitter: 0,
      staleIfError: '1m',
      errorBackoff: '2s',
      load: async (id: string, { store }) => {
        store({ tags: [id] })
        await t.sleep('500ms')
        if (origin.down) throw new Error('down')
        return { id }
      }
    })
    const key = keyOf(t, 0)
    const primary = mesh(t, 0).id
    const cache = mesh(t, 1).cache<{ id: string }>('products')
    const explain = (by = 2) => t.until(products(t, by).explain(key))

    expect(await explain()).toMatchObject({
      primary,
      replicas: [primary, expect.any(String)],
      entry: undefined,
      load: undefined,
      lastEvents: []
    })

    const first = watch(t, cache.get(key))
    await t.run('100ms')
    const during = await explain()
    expect(during.load).toMatchObject({ member: primary, waiters: 1, reason: 'miss' })
    expect(during.load?.ms).toBeGreaterThan(80)
    expect(during.origin).toMatchObject({ running: 1, queued: 0, retryAfterMs: 0 })
    await t.run('1s')
    expect(first.value).toEqual({ id: key })

    const entry = await t.until(cache.getEntry(key))
    const stored = await explain(0)
    const { version, expiresAt, tags } = entry ?? {}
    expect(stored.entry).toMatchObject({ version, tags, stale: false, negative: false })
    expect(Math.abs((stored.entry?.expiresAt ?? 0) - (expiresAt ?? 0))).toBeLessThan(10_000)
    expect((stored.entry?.expiresAt ?? 0) - (stored.entry?.writtenAt ?? 0)).toBeGreaterThan(10_000)
    expect(stored.entry?.overAt).toBe((stored.entry?.expiresAt ?? 0) + 60_000)
    expect(stored.lastEvents.map(({ what }) => what)).toEqual([
      'load begun here, miss',
      'loaded here, kept for 10000 ms'
    ])

    origin.down = true
    await t.run('10s')
    expect(await t.until(cache.get(key))).toEqual({ id: key })
    expect(await t.until(cache.get(key))).toEqual({ id: key })
    const failed = await explain()
    expect(failed).toMatchObject({
      entry: { stale: true },
      backOff: { failures: 1 },
      mayExist: true,
      originWritePending: false
    })
    expect(failed.backOff?.why).toMatch(/down/)
    expect(failed.lastEvents.map(({ what }) => what.replace(/\d+ ms left/, 'some left')).slice(2)).toEqual([
      'load begun here, miss',
      'load here failed: down',
      'not loaded: its last load failed, some left'
    ])
    expect(failed.lastEvents.every(({ at }, i, all) => i === 0 || at >= (all[i - 1]?.at ?? 0))).toBe(true)

    await t.until(cache.delete(key))
    const deleted = await explain()
    expect(deleted.entry).toBeUndefined()
    expect(deleted.deletedAt).toBeGreaterThan(0)
    expect(deleted.backOff).toBeUndefined()
  })

  it('answers all who ask while the primary crashes', async () => {
    const t = await withProducts(3, 993)
    const key = keyOf(t, 0)
    const cache = mesh(t, 1).cache('products')
    await t.until(cache.set(key, 'lamp'))
    const answers = []
    for (let ms = 0; ms < 40; ms++) {
      if (ms === 5) t.crash(0)
      answers.push(cache.explain(key))
      await t.run(1)
    }
    const primaries = (await t.until(Promise.all(answers))).map(({ primary }) => primary)
    expect(primaries[0]).toBe('member-0')
    expect(primaries.at(-1)).not.toBe('member-0')
  })

  it('shortens a long error, so that it fits into the message', async () => {
    const t = await withProducts(2, 992, {
      errorBackoff: '5s',
      load: () => Promise.reject(new Error('é'.repeat(1_500), { cause: new Error('ü'.repeat(1_500)) }))
    })
    const key = keyOf(t, 0)
    await errorOf(t, products(t, 1).get(key))
    const { backOff } = await t.until(products(t, 1).explain(key))
    expect(backOff?.why).toMatch(/^The last load of this key failed \(é+/)
    expect(backOff?.why).not.toContain('\n')
    expect(t.meshes.map(member => member.stats().linksRefusedTotal)).toEqual([0, 0])
  })

  it('refuses an invalid key, and fails if no member can be primary', async () => {
    const t = await withProducts(2, 991, {}, { options: { weight: 0 } })
    const cache = mesh(t, 0).cache('products')
    expect((await errorOf(t, cache.explain(''))).code).toBe('ERR_MESH_KEY')
    expect((await errorOf(t, cache.explain('k'))).code).toBe('ERR_MESH_UNAVAILABLE')
  })
})

it('explain shows an open circuit breaker if only the asking process has the loader', async () => {
  const t = await formed(2, { seed: 9632 })
  const load = (_: string) => Promise.reject(new Error('down'))
  const cache = mesh(t, 1).cache('products', { ttl: '1h', breaker: { failures: 1 }, errorBackoff: 0, load })
  const key = keyOf(t, 0)
  await errorOf(t, cache.get(key))
  expect((await errorOf(t, cache.get(key))).code).toBe('ERR_MESH_BACKOFF')
  expect((await t.until(cache.explain(key))).origin.retryAfterMs).toBeGreaterThan(0)
})

it.each(['', 'x', '\ud83d'])('explain shows an error of a loader with many emoji behind %j', async start => {
  const t = await formed(1, { seed: 9633 })
  const load = (_: string) => Promise.reject(new Error(start + '😀'.repeat(400)))
  const cache = mesh(t, 0).cache('products', { ttl: '1h', errorBackoff: '5s', load })
  await errorOf(t, cache.get('k'))
  expect(JSON.stringify(await t.until(cache.explain('k')))).toContain('😀')
})
