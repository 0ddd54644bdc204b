import { describe, expect, it } from 'vitest'
import { isMeshError, LoadError } from '../../../lib/base/errors.ts'
import type { LoadContext } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, formed, keyOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

class Unavailable extends Error {
  readonly code = 'E_UNAVAILABLE'
  readonly status = 503
}

function failing(seed: number, load: (id: string, context: LoadContext) => unknown): Promise<Cluster> {
  return withProducts(3, seed, { loadTimeout: '2s', errorBackoff: 0, load })
}

/** The parts of an error that must be equal for all callers. The stack may differ. */
function visibleParts(error: Error): unknown {
  const { name, message, code, cause } = error as Error & { code?: string; cause?: Error & Record<string, unknown> }
  return { name, message, code, cause: cause && { name: cause.name, message: cause.message, fields: { ...cause } } }
}

it('a database that is down is heard, even if all callers get old values', async () => {
  let isDown = false
  const warned: string[] = []
  const errors: unknown[] = []
  const t = await formed(1, {
    seed: 299,
    start: member => {
      const cache = member.cache('products', {
        ttl: '1s',
        staleWhileRevalidate: '1h',
        staleIfError: '1h',
        load: async (id: string) => {
          if (isDown) throw new Error('database is down')
          return id
        }
      })
      cache.on('loadError', ({ key, error }) => errors.push([key, error.code, (error.cause as Error).message]))
      member.on('warning', ({ code, message }) => warned.push(`${code} ${message}`))
    }
  })
  const read = async (seconds: number): Promise<void> => {
    for (let i = 0; i < seconds; i++) {
      expect(await t.until(products(t, 0).get('lamp'))).toBe('lamp')
      await t.run('1001ms')
    }
  }
  await read(10)
  isDown = true
  await read(1)
  const warning = "The loader of cache 'products' failed for key 'lamp': database is down"
  expect(warned).toEqual([`CACHEMESH_LOADS_FAILED ${warning}`])
  expect(errors).toEqual([['lamp', 'ERR_MESH_LOAD', 'database is down']])
  await read(70)
  expect(errors.length).toBeGreaterThan(10)
  expect(warned).toHaveLength(2)
  expect(
    mesh(t, 0)
      .memberStats()
      .warnings.map(({ message }) => message)
  ).toEqual([warning, warning])
})

describe('a failing loader', () => {
  const throwing = (): never => {
    throw new Unavailable('no connection')
  }

  it.each([
    ['throws', throwing],
    ['rejects', async () => throwing()]
  ])('that %s gives the same LoadError to callers at all members', async (_, load) => {
    const t = await failing(300, load)
    const key = keyOf(t, 0)
    const errors = await Promise.all([0, 1, 2].map(index => errorOf(t, products(t, index).get(key))))
    for (const error of errors) {
      expect(error).toBeInstanceOf(LoadError)
      expect(error.message).toBe(`The loader of cache 'products' failed for key '${key}': no connection`)
      expect(isMeshError(error, 'ERR_MESH_LOAD')).toBe(true)
      expect(error.cause).toMatchObject({ message: 'no connection', code: 'E_UNAVAILABLE', status: 503 })
      expect(error.cause).not.toBeInstanceOf(Unavailable)
      expect(visibleParts(error)).toEqual(visibleParts(errors[0] as Error))
    }
  })

  it('that runs under a lease gives all waiting callers the same cause, after a second attempt', async () => {
    const t = await withProducts(3, 301)
    const key = keyOf(t, 0)
    let calls = 0
    const load = async (): Promise<never> => {
      calls++
      await t.sleep('100ms')
      throw new Unavailable('no connection')
    }
    const waiting = [0, 1, 2].map(index => watch(t, products(t, index).getOrSet(key, load)))
    await t.run('5s')
    expect(calls).toBe(2)
    const cause = { message: 'no connection', code: 'E_UNAVAILABLE', status: 503 }
    expect(waiting).toMatchObject(times(3, () => ({ error: { code: 'ERR_MESH_LOAD', cause } })))
  })

  it('gives each caller its own error object', async () => {
    const t = await failing(302, () => Promise.reject(new Error('down')))
    const [a, b] = times(2, () => watch(t, products(t, 0).get('k')))
    await t.run('1s')
    expect(a?.error).toBeInstanceOf(LoadError)
    expect(a?.error).not.toBe(b?.error)
  })

  it('that hangs is aborted after `loadTimeout`, and all callers get ERR_MESH_LOAD_TIMEOUT', async () => {
    const signals: AbortSignal[] = []
    const t = await failing(304, (_, { signal }) => {
      signals.push(signal)
      return new Promise(() => {})
    })
    const key = keyOf(t, 0)
    const waiting = [0, 1, 2].map(index => watch(t, products(t, index).get(key)))
    await t.run('5s')
    expect(waiting.map(({ error }) => (error as { code?: string } | undefined)?.code)).toEqual(
      times(3, () => 'ERR_MESH_LOAD_TIMEOUT')
    )
    for (const { error } of waiting) expect((error as Error).message).toContain('did not settle within 2000 ms')
    expect(signals.map(({ aborted }) => aborted)).toEqual([true, true])
    expect(mesh(t, 0).stats().loadsInProgress).toBe(0)
  })

  it.each([
    ['an object with a promise', { inner: Promise.resolve(1) }],
    ['a function', () => 1],
    ['an object with a class instance', { price: new (class Decimal {})() }]
  ])('that returns %s gives all callers the same ERR_MESH_VALUE', async (_, value) => {
    const t = await failing(305, () => value)
    const key = keyOf(t, 0)
    const errors = await Promise.all([0, 1].map(index => errorOf(t, products(t, index).get(key))))
    expect(errors.map(({ code }) => code)).toEqual(['ERR_MESH_VALUE', 'ERR_MESH_VALUE'])
    expect(errors[0]?.message).toBe(errors[1]?.message)
    expect(mesh(t, 0).stats().records).toBe(0)
  })

  it('is counted by each member that ran it', async () => {
    assumeWorkingLoaders()
    const t = await failing(306, () => Promise.reject(new Error('down')))
    await errorOf(t, products(t, 1).get(keyOf(t, 0)))
    expect([0, 1, 2].map(by => products(t, by).stats().loads.miss.failed)).toEqual([1, 1, 0])
  })

  it('may throw anything, and its caller still gets a LoadError', async () => {
    const thrown = [undefined, null, 'text', 42, Symbol('s'), { code: 1n }, [], Object.create(null)]
    let next = 0
    const t = await failing(307, () => {
      throw thrown[next++]
    })
    for (let i = 0; i < thrown.length; i++) {
      const error = await errorOf(t, products(t, i % 3).get(keyOf(t, 0)))
      expect(error).toBeInstanceOf(LoadError)
      expect(error.cause).toBeInstanceOf(Error)
    }
  })
})

it('a result that throws when it is looked at fails its load, and not the process', async () => {
  // A draft of Immer is such a value after its recipe has ended.
  const { proxy, revoke } = Proxy.revocable({}, {})
  revoke()
  const t = await withProducts(1, 9631)
  const read = products(t, 0).getOrSetMany(['a'], () => [proxy])
  expect(await errorOf(t, read)).toMatchObject({ code: 'ERR_MESH_PARTIAL' })
})
