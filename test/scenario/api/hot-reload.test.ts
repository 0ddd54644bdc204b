import { describe, expect, it } from 'vitest'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { seeds } from '../../../lib/index.ts'
import { errorOf, formed, newcomer, times } from '../../support/scenario.ts'

/** A development server that is the primary of all keys or, with a weight of 0, of none. */
async function developing(seed: number, weight = 1) {
  const t = await formed(1, { seed })
  const warnings: string[] = []
  const restartWarnings: string[] = []
  const warn = (fields: object, message: string): void => {
    if ('code' in fields && fields.code === 'CACHEMESH_REDECLARED') warnings.push(message)
    if ('code' in fields && fields.code === 'CACHEMESH_RESTART_NEEDED') restartWarnings.push(message)
  }
  const peers = seeds(weight === 0 ? ['member-0:7700'] : [])
  const server = newcomer(t, peers, { isDevelopment: true, log: { ...noLog, warn }, options: { weight } })
  await t.until(server.start())
  const declare = (options: object = {}) => server.cache<unknown>('products', { ttl: '1h', jitter: 0, ...options })
  return { t, server, warnings, restartWarnings, declare }
}

describe('in development, an edit', () => {
  it('warns once for each name, and only if an option differs', async () => {
    const { server, warnings, declare } = await developing(760)
    const first = declare()
    declare({ load: () => 1 })
    expect(warnings).toEqual([])
    for (const ttl of ['2h', '1h', '3h']) expect(declare({ ttl })).toBe(first)
    for (const ttl of ['1m', '2m'] as const) server.counter('products', { ttl })
    expect(warnings).toEqual([
      expect.stringMatching(/^the cache 'products' .* ttl \(3600000, now 7200000\).* if two caches have this name/),
      expect.stringMatching(/^the counter 'products' .* ttl \(60000, now 120000\)/)
    ])
  })

  it('of ttl applies to the next write of a cache, and keeps its values', async () => {
    const { t, declare } = await developing(761)
    const cache = declare()
    await t.until(cache.set('old', 1))
    declare({ ttl: '1s' })
    await t.until(cache.set('new', 2))
    await t.run('2s')
    expect(await t.until(cache.getMany(['old', 'new']))).toEqual([1, undefined])
  })

  it('of ttl applies to a counter, and keeps its counts and metrics', async () => {
    const { t, server } = await developing(762)
    const hits = server.counter('hits', { ttl: '1h' })
    await t.until(hits.add('old'))
    server.counter('hits', { ttl: '1s' })
    await t.until(hits.add('new'))
    await t.run('2s')
    expect(await t.until(Promise.all([hits.get('old'), hits.get('new')]))).toEqual([1, 0])
    expect(server.modules.caches.totals().writesTotal).toBe(2)
  })

  it('of version starts empty, and going back finds no outdated value', async () => {
    const { t, declare } = await developing(763)
    await t.until(declare({ load: () => undefined }).set('k', 'old'))
    expect(await t.until(declare({ version: 2 }).get('k'))).toBeUndefined()
    await t.until(declare({ version: 2 }).set('k', 'new'))
    expect(await t.until(declare().get('k'))).toBeUndefined()
  })

  it('of near and values applies to the next reads', async () => {
    const { t, declare } = await developing(764, 0)
    await t.until(declare({ near: false }).set('k', {}))
    const secondRead = async (options: object) => {
      await t.until(declare(options).get('k'))
      const entry = await t.until(declare(options).getEntry('k'))
      return [entry?.from, Object.isFrozen(entry?.value)]
    }
    expect(await secondRead({ values: 'frozen' })).toEqual(['near', true])
    expect(await secondRead({})).toEqual(['near', false])
    expect(await secondRead({ near: false })).toEqual(['primary', false])
  })

  it('of refreshAhead also refreshes a value that is read from a near copy', async () => {
    const { t, declare } = await developing(765, 0)
    const reasons: string[] = []
    declare()
    const load = (_: string, { reason }: { reason: string }) => reasons.push(reason)
    const cache = declare({ ttl: '1s', refreshAhead: 0.5, load })
    for (let i = 0; i < 15; i++) {
      await t.until(cache.get('k'))
      await t.run('100ms')
    }
    expect(reasons.slice(0, 2)).toEqual(['miss', 'early'])
  })

  it('of maxBytes evicts values', async () => {
    const { t, declare } = await developing(766)
    await t.until(declare().setMany(times(50, i => [`${i}`, 'x'.repeat(1_000)] as const)))
    expect(await t.until(declare({ maxBytes: '20kb' }).size())).toBeLessThanOrEqual(20)
  })

  it('of persist changes what the member saves', async () => {
    const { server, declare } = await developing(767)
    const isPersisted = (persist: boolean) => {
      declare({ persist })
      return server.modules.versions.isPersisted(namespaceOf('products', 1))
    }
    expect([true, false, true].map(isPersisted)).toEqual([true, false, true])
  })

  it('of keyFilter turns the filter on and off', async () => {
    const { t, declare } = await developing(768)
    declare({ load: () => 'loaded' })
    const cache = declare({ keyFilter: { keys: 100, falsePositives: 0.000_001 } })
    await t.until(cache.keyFilter.fill(['known']))
    // A filter denies no key just after a member has joined.
    await t.run('1m')
    expect(await t.until(cache.get('a'))).toBeUndefined()
    expect(await t.until(declare().get('b'))).toBe('loaded')
  })

  it('of loadConcurrency and breaker applies, even while the breaker is open', async () => {
    const { t, declare } = await developing(769)
    const cache = declare({ load: () => Promise.reject(new Error('down')) })
    declare({ breaker: { failures: 1 } })
    await errorOf(t, cache.get('fails'))
    expect((await errorOf(t, cache.get('refused'))).message).toContain('keeps failing')
    let running = 0
    declare({ load: () => 1, loadConcurrency: 3 })
    await t.run('2s')
    await t.until(cache.get('works'))
    declare({ load: () => new Promise(() => running++), loadConcurrency: 3 })
    const calls = Promise.allSettled(times(5, i => cache.get(`${i}`)))
    await t.run('100ms')
    expect(running).toBe(3)
    await t.until(calls)
  })

  it.each([
    ['writer', () => {}],
    ['codec', { encode: () => Buffer.alloc(1), decode: () => 0 }]
  ])('that removes %s says once to restart, unlike a lookup or a new function', async (option, value) => {
    const { server, restartWarnings, declare } = await developing(771)
    declare()
    declare({ [option]: value })
    declare({ [option]: value })
    server.cache('products')
    expect(restartWarnings).toEqual([])
    declare()
    declare()
    expect(restartWarnings).toEqual([
      expect.stringMatching(`'products' .* without its ${option}.* restart the process`)
    ])
  })

  it('turns writeBehind on and changes it, but says to restart instead of turning it off', async () => {
    const { t, declare } = await developing(770)
    const written: string[] = []
    const writer = (key: string) => written.push(key)
    const cache = declare({ writer })
    declare({ writer, writeBehind: { delay: '1m' } })
    declare({ writer, writeBehind: { delay: '1s' } })
    await t.until(cache.set('k', 1))
    expect(written).toEqual([])
    expect(() => declare({ writer })).toThrow(/writeBehind, which cannot be turned off.* Restart the process/)
    await t.run('2s')
    expect(written).toEqual(['k'])
  })
})
