import { AsyncLocalStorage } from 'node:async_hooks'
import { getEventListeners } from 'node:events'
import { describe, expect, it } from 'vitest'
import { isMeshError, PartialError } from '../../../lib/base/errors.ts'
import type { LoadContext } from '../../../lib/cluster/topology/cache-definition.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { errorOf, formed, keyOf, keysOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

/** Starts three members with a loader that takes 1 s, and collects its contexts. */
async function startWithSlowLoader(seed: number): Promise<{ t: Cluster; contexts: LoadContext[] }> {
  const contexts: LoadContext[] = []
  const t: Cluster = await withProducts(3, seed, {
    load: async (id: string, context) => {
      contexts.push(context)
      await t.sleep('1s')
      return id
    }
  })
  return { t, contexts }
}

describe('`has` and reads with `load: false`', () => {
  it('never call the loader', async () => {
    const { t, contexts } = await startWithSlowLoader(600)
    expect(await t.until(products(t, 1).has('k'))).toBe(false)
    expect(await t.until(products(t, 1).get('k', { load: false }))).toBeUndefined()
    expect(await t.until(products(t, 1).getMany(['k', 'l'], { load: false }))).toEqual([undefined, undefined])
    const own = products(t, 1).getOrSet('k', () => 'own', { load: false })
    expect(await t.until(own)).toBeUndefined()
    expect(contexts).toHaveLength(0)
  })

  it('do not wait for a running load', async () => {
    const { t } = await startWithSlowLoader(601)
    const loading = watch(t, products(t, 1).get('k'))
    await t.run('100ms')
    expect(await t.until(products(t, 2).has('k'), '50ms')).toBe(false)
    expect(loading.state).toBe('pending')
  })
})

it('a loader of `getOrSet` runs in the async context of its caller, whichever member is the primary', async () => {
  const t = await withProducts(3, 605)
  const requests = new AsyncLocalStorage<string>()
  for (const primary of [0, 1, 2]) {
    const read = requests.run(`request ${primary}`, () =>
      products<string | undefined>(t, 0).getOrSet(keyOf(t, primary), () => requests.getStore())
    )
    expect(await t.until(read)).toBe(`request ${primary}`)
  }
})

it('a loader of `getOrSet` keeps the async context of its caller if the primary crashes', async () => {
  const t = await withProducts(3, 605)
  const requests = new AsyncLocalStorage<string>()
  const key = keyOf(t, 1)
  const read = requests.run('own', () => products<string | undefined>(t, 0).getOrSet(key, () => requests.getStore()))
  t.crash(1)
  expect(await requests.run('other', () => t.until(read))).toBe('own')
})

describe('getMany', () => {
  it('returns the values in the order of the keys, even if a key comes twice', async () => {
    const { t } = await startWithSlowLoader(610)
    const keys = ['c', 'a', 'b', 'a', ...times(40, i => `k${i}`)]
    expect(await t.until(products(t, 1).getMany(keys))).toEqual(keys)
    expect(await t.until(products(t, 1).getMany([]))).toEqual([])
  })

  it('sends each primary at most two requests for a thousand stored keys', async () => {
    const t = await formed(3, { seed: 613, start: member => member.cache('plain', { ttl: '1h', backups: 0 }) })
    const keys = times(3_000, i => `k${i}`)
    const plain = (index: number) => mesh(t, index).cache<string>('plain')
    await t.until(Promise.all(keys.map(key => plain(0).set(key, `v ${key}`))))
    const servedBefore = t.meshes.map(member => member.stats().requestsServedTotal)
    const found = await t.until(plain(0).getMany([...keys, 'missing']))
    expect(found).toEqual([...keys.map(key => `v ${key}`), undefined])
    const served = t.meshes.map((member, i) => member.stats().requestsServedTotal - (servedBefore[i] as number))
    expect(served[0]).toBe(0)
    // Each primary has about a thousand of the keys, and a request holds at most 1,024.
    for (const requests of served.slice(1)) expect(requests).toBeLessThanOrEqual(2)
  })

  it('returns large values too, and takes replies that come in several parts', async () => {
    const t = await formed(2, { seed: 614, start: member => member.cache('plain', { ttl: '1h' }) })
    const plain = (index: number) => mesh(t, index).cache<Buffer>('plain')
    const sizes = [10, 9_000, 6_000, 20_000, 200_000, 0, 15_000, 1]
    const keys = keysOf(t, 1, sizes.length, { cache: 'plain' })
    await t.until(Promise.all(keys.map((key, i) => plain(1).set(key, Buffer.alloc(sizes[i] as number, i)))))
    const found = await t.until(plain(0).getMany(keys))
    expect(found.map(value => value?.length)).toEqual(sizes)
    expect(found.map(value => value?.every(byte => byte === found.indexOf(value)))).toEqual(sizes.map(() => true))
  })

  it('reads a key again in a request of its own if the primary crashes meanwhile', async () => {
    const { t, contexts } = await startWithSlowLoader(615)
    const keys = [keyOf(t, 2), keyOf(t, 1), keyOf(t, 0)]
    const read = watch(t, products(t, 0).getMany(keys))
    t.crash(2)
    await t.run('20s')
    expect(read.value).toEqual(keys)
    expect(contexts).toHaveLength(3)
  })

  it('rejects with the values and the errors, each at the position of its key', async () => {
    const load = (id: string): string => {
      if (id.startsWith('bad')) throw new Error(`no ${id}`)
      return id
    }
    const t = await withProducts(3, 611, { load })
    const error = await errorOf(t, products(t, 2).getMany(['a', 'bad1', 'b', 'bad2']))
    expect(error).toBeInstanceOf(PartialError)
    const { values, errors, code } = error as PartialError
    expect(code).toBe('ERR_MESH_PARTIAL')
    expect(values).toEqual(['a', undefined, 'b', undefined])
    expect([...errors.keys()]).toEqual([1, 3])
    expect([...errors.values()].every(error => isMeshError(error, 'ERR_MESH_LOAD'))).toBe(true)
  })

  it('loads nothing if one of the keys is invalid', async () => {
    const { t, contexts } = await startWithSlowLoader(612)
    expect((await errorOf(t, products(t, 0).getMany(['a', '']))).code).toBe('ERR_MESH_KEY')
    await t.run('1s')
    expect(contexts).toHaveLength(0)
  })

  it('rejects with the reason of the signal when it is aborted', async () => {
    const { t } = await startWithSlowLoader(613)
    const stop = new AbortController()
    const read = watch(t, products(t, 1).getMany(['a', 'b'], { signal: stop.signal }))
    await t.run('100ms')
    stop.abort(new Error('the user has gone'))
    await t.run('1ms')
    expect(read.error).toBe(stop.signal.reason)
  })
})

describe('a timeout', () => {
  it('aborts a call during a load, which goes on for other callers', async () => {
    const { t, contexts } = await startWithSlowLoader(620)
    const beganMs = t.now
    const hasty = watch(t, products(t, 1).get('k', { timeout: '300ms' }))
    const patient = watch(t, products(t, 1).get('k'))
    await t.run('2s')
    expect((hasty.error as Error & { code: string }).code).toBe('ERR_MESH_TIMEOUT')
    expect(String(hasty.error)).toContain('A load goes on')
    expect(hasty.atMs - beganMs).toBeCloseTo(300, 0)
    expect(patient.value).toBe('k')
    expect(contexts).toHaveLength(1)
    expect(contexts[0]?.signal.aborted).toBe(false)
  })

  it('for the whole mesh does not abort a call that waits for a load', async () => {
    const load = () => t.sleep('5s').then(() => 1)
    const t: Cluster = await withProducts(2, 621, { load }, { options: { requestTimeout: '200ms' } })
    expect(await t.until(products(t, 1).get(keyOf(t, 0)))).toBe(1)
  })

  it('fails a call with ERR_MESH_TIMEOUT if the primary pauses', async () => {
    const t = await formed(2, { seed: 622, start: member => member.cache('plain', { ttl: '1h' }) })
    t.pause(0)
    const key = keyOf(t, 0, { cache: 'plain', by: 1 })
    const read = watch(t, mesh(t, 1).cache('plain').get(key, { timeout: '1s' }))
    const write = watch(t, mesh(t, 1).cache('plain').set(key, 1, { timeout: '500ms' }))
    await t.run('3s')
    expect(isMeshError(read.error, 'ERR_MESH_TIMEOUT')).toBe(true)
    expect(String(read.error)).not.toContain('load')
    expect(isMeshError(write.error, 'ERR_MESH_TIMEOUT')).toBe(true)
    expect(String(write.error)).toContain('the outcome is unknown')
  })
})

it('a write keeps its deadline if its primary says `waiting` late, and then hangs', async () => {
  const t = cluster(3, { seed: 1, options: index => (index === 0 ? { weight: 0 } : {}) })
  await t.run('5s')
  t.pause(1)
  t.pause(2)
  const cache = mesh(t, 0).cache('carts', { ttl: '1h', backupAcks: 1 })
  const writes = [...'abcdefgh'].map(key => watch(t, cache.set(key, 1, { timeout: '1s' })))
  await t.run('700ms')
  t.resume(1)
  await t.run('100ms')
  t.pause(1)
  await t.run('350ms')
  for (const { error } of writes) expect(error).toMatchObject({ code: 'ERR_MESH_TIMEOUT', outcome: 'unknown' })
})

describe('a call with a signal', () => {
  it('rejects at once with the reason if the signal aborts before or during the call', async () => {
    const { t } = await startWithSlowLoader(630)
    const reason = new Error('the user has gone')
    const cache = mesh(t, 1).cache('products')
    for (const call of [
      (signal: AbortSignal) => cache.get('k', { signal }),
      (signal: AbortSignal) => cache.getOrSet('k', () => 1, { signal }),
      (signal: AbortSignal) => cache.has('k', { signal }),
      (signal: AbortSignal) => cache.set('k', 1, { signal }),
      (signal: AbortSignal) => cache.delete('k', { signal }),
      (signal: AbortSignal) => mesh(t, 1).ready({ signal }),
      (signal: AbortSignal) => mesh(t, 1).ready({ signal, members: 9 })
    ]) {
      expect(await errorOf(t, call(AbortSignal.abort(reason)))).toBe(reason)
      const stop = new AbortController()
      const running = watch(t, call(stop.signal))
      stop.abort(reason)
      await t.run(0)
      if (running.state !== 'fulfilled') expect(running.error).toBe(reason)
    }
  })

  it('adds no listener to the signal if another call has added one', async () => {
    const { t } = await startWithSlowLoader(631)
    const { signal } = new AbortController()
    const reads = times(50, i => products(t, i % 3).get(`k${i}`, { signal }))
    expect(getEventListeners(signal, 'abort')).toHaveLength(1)
    await t.until(Promise.all(reads))
  })

  it('leaves no listener behind, because Node keeps a signal of `AbortSignal.any` that has one', async () => {
    const { t } = await startWithSlowLoader(632)
    const signal = AbortSignal.any([new AbortController().signal])
    const cache = products(t, 1)
    await t.until(Promise.all([cache.get('k', { signal }), cache.set('l', 1, { signal })]))
    expect(getEventListeners(signal, 'abort')).toHaveLength(0)
  })

  it('rejects with the reason of an aborted signal even if the near cache has the value', async () => {
    const t = await withProducts(2, 633)
    const cache = products(t, 0)
    const key = keyOf(t, 1)
    const signal = AbortSignal.abort('enough')
    await t.until(cache.set(key, 1))
    await t.run('50ms')
    await t.until(cache.get(key))
    expect(cache.peek(key)).toBe(1)
    expect(await errorOf(t, cache.getEntry(key, { signal }))).toBe('enough')
    expect(await errorOf(t, cache.has(key, { signal }))).toBe('enough')
    const own = cache.getOrSet(key, () => 2, { signal })
    expect(await errorOf(t, own)).toBe('enough')
  })

  it('stops waiting for a primary if the signal aborts, and loads nothing', async () => {
    let calls = 0
    const load = (): number => ++calls
    const t = await withProducts(2, 634, { load }, { options: { weight: 0 } })
    const stop = new AbortController()
    const read = watch(t, products(t, 1).get('k', { signal: stop.signal }))
    await t.run('50ms')
    stop.abort()
    await t.run('5s')
    expect(read.state).toBe('rejected')
    expect(calls).toBe(0)
  })
})
