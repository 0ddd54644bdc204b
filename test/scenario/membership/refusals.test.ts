import { describe, expect, it } from 'vitest'
import { isMeshError } from '../../../lib/base/errors.ts'
import { cluster } from '../../../lib/testing.ts'
import { errorOf, formed, mesh } from '../../support/scenario.ts'

/** TypeScript refuses these calls, but plain JavaScript lets them through. */
type Wrong = Record<string, (...args: unknown[]) => Promise<unknown>>

const LOAD = () => 'loaded'
const VALID_ENTRY = ['a', 1]

describe('a wrong call', () => {
  it.each<[string, string, string, ...unknown[]]>([
    ['ERR_MESH_KEY', "write '42' or [42]", 'get', 42],
    ['ERR_MESH_KEY', 'it is missing', 'set', undefined, 'v'],
    ['ERR_MESH_KEY', 'at most 8000 bytes', 'set', 'k'.repeat(8_001), 'v'],
    ['ERR_MESH_KEY', 'at [0]', 'getOrSet', [{}], LOAD],
    ['ERR_MESH_KEY', 'to be an array', 'getMany', 'k'],
    ['ERR_MESH_KEY', 'it is missing', 'getMany', new Array(2)],
    ['ERR_MESH_VALUE', 'store null', 'set', 'k', undefined],
    ['ERR_MESH_VALUE', 'value', 'set', 'k', Promise.resolve(1)],
    ['ERR_MESH_VALUE', 'value.a[0]', 'set', 'k', { a: [() => 1] }],
    ['ERR_MESH_VALUE_TOO_LARGE', 'Raise maxValueBytes', 'set', 'k', 'x'.repeat(2_000)],
    ['ERR_MESH_OPTION', 'cache.set(key, value, { ttl: 5000 })', 'set', 'k', 'v', 5_000],
    ['ERR_MESH_OPTION', 'got null', 'set', 'k', 'v', null],
    ['ERR_MESH_OPTION', 'duration above 0', 'set', 'k', 'v', { ttl: 0 }],
    ['ERR_MESH_OPTION', "Unknown option 'ttl' of get", 'get', 'k', { ttl: '1s' }],
    ['ERR_MESH_OPTION', 'at most 1', 'set', 'k', 'v', { backupAcks: 2 }],
    ['ERR_MESH_OPTION', "'all' or 'quorum'", 'set', 'k', 'v', { backupAcks: 0.5 }],
    ['ERR_MESH_OPTION', "'all' or 'quorum'", 'setMany', [VALID_ENTRY, ['b', 2, { backupAcks: 'most' }]]],
    ['ERR_MESH_OPTION', 'timeout to be a duration', 'setMany', [VALID_ENTRY, ['b', 2, { timeout: 0 }]]],
    ['ERR_MESH_OPTION', 'at most 1', 'update', 'k', LOAD, { backupAcks: 3 }],
    ['ERR_MESH_OPTION', 'at most 1', 'compareAndSet', 'k', null, 1, { backupAcks: 3 }],
    ['ERR_MESH_OPTION', 'at most 1', 'touch', 'k', '1m', { backupAcks: 3 }],
    ['ERR_MESH_OPTION', "Unknown option 'backupAcks'", 'delete', 'k', { backupAcks: 1 }],
    ['ERR_MESH_OPTION', 'or write the value with set', 'getOrSet', 'k', LOAD, { backupAcks: 1 }],
    ['ERR_MESH_OPTION', 'backupAcks is for writes', 'getOrSetMany', ['k'], LOAD, { backupAcks: 0 }],
    ['ERR_MESH_OPTION', 'at most 1', 'waitForBackups', { backupAcks: 2 }],
    ['ERR_MESH_OPTION', "Did you mean 'rowVersion'?", 'invalidate', 'k', { version: 1 }],
    ['ERR_MESH_OPTION', "Unknown option 'rowVersion'", 'invalidateMany', ['k'], { rowVersion: 1 }],
    ['ERR_MESH_OPTION', "Unknown option 'tll'", 'set', 'k', 'v', { tll: 1 }],
    ['ERR_MESH_OPTION', 'to be an object, got 5', 'get', 'k', 5],
    ['ERR_MESH_OPTION', 'to be an AbortSignal', 'get', 'k', { signal: {} }],
    ['ERR_MESH_OPTION', 'timeout', 'get', 'k', { timeout: 0 }],
    ['ERR_MESH_OPTION', 'at most 24 days', 'set', 'k', 'v', { timeout: '30d' }],
    ['ERR_MESH_OPTION', 'true or false', 'get', 'k', { load: 'no' }],
    ['ERR_MESH_OPTION', 'write cache.getOrSet(key, () => value)', 'getOrSet', 'k', 'value'],
    ['ERR_MESH_OPTION', 'cache.update(key, fn, { ttl: 5 })', 'update', 'k', LOAD, 5],
    ['ERR_MESH_OPTION', 'cache.delete(key, { timeout: 5 })', 'delete', 'k', 5],
    ['ERR_MESH_OPTION', 'the first argument of clear to be an object', 'clear', 5],
    ['ERR_MESH_OPTION', "cache.clear({ prefix: 'user:' })", 'clear', 'user:'],
    ['ERR_MESH_OPTION', 'cache.clear({ prefix })', 'clear', ['berlin']],
    ['ERR_MESH_OPTION', 'cache.clear({ prefix })', 'clear', []],
    ['ERR_MESH_OPTION', "cache.set(key, value, { ttl: '10m' })", 'set', 'k', 'v', '10m'],
    ['ERR_MESH_OPTION', 'got an object (Date)', 'set', 'k', 'v', new Date(0)],
    ['ERR_MESH_OPTION', 'cache.get(key, { signal })', 'get', 'k', AbortSignal.abort()],
    ['ERR_MESH_OPTION', 'cache.update(key, now => next)', 'update', 'k', 5],
    ['ERR_MESH_VALUE', 'value', 'update', 'k', () => new Error('x')],
    ['ERR_MESH_OPTION', 'version from getEntry or set', 'compareAndSet', 'k', 'v1', 1],
    ['ERR_MESH_OPTION', 'got undefined', 'compareAndSet', 'k', undefined, 1],
    ['ERR_MESH_VALUE', 'store null', 'compareAndSet', 'k', null, undefined],
    ['ERR_MESH_OPTION', 'ttl of touch', 'touch', 'k'],
    ['ERR_MESH_OPTION', 'ttl of touch', 'touch', 'k', { ttl: '1m' }],
    ['ERR_MESH_KEY', 'to be an array', 'deleteMany', 'k'],
    ['ERR_MESH_KEY', "write '7' or [7]", 'deleteMany', ['a', 7]],
    ['ERR_MESH_OPTION', "cache.setMany([['a', 1], ['b', 2]])", 'setMany', { a: 1 }],
    ['ERR_MESH_OPTION', 'each, got undefined', 'setMany', [VALID_ENTRY, undefined]],
    ['ERR_MESH_OPTION', 'got an array of 1', 'setMany', [['a', 1], ['b']]],
    ['ERR_MESH_OPTION', 'cache.set(key, value, { ttl: 5 })', 'setMany', [['a', 1, 5]]],
    ['ERR_MESH_VALUE', 'store null', 'setMany', [VALID_ENTRY, ['b', undefined]]],
    ['ERR_MESH_KEY', 'leave prefix out', 'clear', { prefix: undefined }],
    ['ERR_MESH_KEY', 'an empty string', 'clear', { prefix: '' }]
  ])('rejects with %s and the advice "%s", and stores nothing: %s(%j)', async (code, text, method, ...args) => {
    const t = await formed(2, {
      seed: 950,
      start: member => member.cache('plain', { ttl: '1h', maxValueBytes: '1kb' })
    })
    const cache = mesh(t, 1).cache('plain') as unknown as Wrong
    const error = await errorOf(t, cache[method]?.(...args) as Promise<unknown>)
    expect(isMeshError(error)).toBe(true)
    expect(error.code).toBe(code)
    expect(error.message.toLowerCase()).toContain(text.toLowerCase())
    await t.run('1s')
    expect(t.meshes.map(member => member.stats().records)).toEqual([0, 0])
    expect(t.meshes.map(member => member.stats().loadsTotal)).toEqual([0, 0])
  })

  it('is refused too if this process can answer alone', async () => {
    const t = await formed(1, { seed: 954, start: member => member.cache('plain', { ttl: '1h' }) })
    const cache = mesh(t, 0).cache('plain')
    await t.until(cache.set('k', 'v'))
    const wrong = { timeout: 0 }
    for (const call of [() => cache.get('k', wrong), () => cache.set('k', 'w', wrong)])
      expect((await errorOf(t, call())).message).toContain('Expected timeout to be a duration above 0')
    expect(await t.until(cache.get('k'))).toBe('v')
  })

  it('to keys() throws before the iteration begins', async () => {
    const t = await formed(1, { seed: 952, start: member => member.cache('plain', { ttl: '1h' }) })
    const cache = mesh(t, 0).cache('plain')
    const keys = (options: unknown) => () => cache.keys(options as never)
    expect(keys(5)).toThrow('cache.keys({ timeout: 5 })')
    expect(keys({ prefix: '' })).toThrow('an empty string')
    expect(keys({ limit: 5 })).toThrow("Unknown option 'limit'")
    expect(keys({ timeout: 0 })).toThrow('timeout')
  })

  it.each<[string, string, string, ...unknown[]]>([
    ['ERR_MESH_OPTION', "got '1' (string)", 'add', 'k', '1'],
    ['ERR_MESH_OPTION', 'finite number', 'add', 'k', Number.NaN],
    ['ERR_MESH_OPTION', 'finite number', 'add', 'k', Number.POSITIVE_INFINITY],
    ['ERR_MESH_OPTION', 'finite number', 'add', 'k', { timeout: 1 }],
    ['ERR_MESH_OPTION', 'counter.add(key, by, { ttl: 5 })', 'add', 'k', 1, 5],
    ['ERR_MESH_KEY', "write '5'", 'get', 5],
    ['ERR_MESH_KEY', 'missing', 'reset'],
    ['ERR_MESH_OPTION', "of counter 'hits' to be at most", 'add', 'k', 1, { backupAcks: 2 }],
    ['ERR_MESH_OPTION', "of counter 'hits' to be at most 1", 'waitForBackups', { backupAcks: 2 }],
    ['ERR_MESH_OPTION', 'a duration above 0', 'add', 'k', 1, { ttl: 0 }],
    ['ERR_MESH_OPTION', "Did you mean 'ttl'?", 'add', 'k', 1, { tll: 1 }]
  ])(
    'to a counter rejects with %s and the advice "%s", and counts nothing: %s(%j)',
    async (code, text, method, ...args) => {
      const t = await formed(2, { seed: 953 })
      const counter = mesh(t, 1).counter('hits', { ttl: '1m' }) as unknown as Wrong
      const error = await errorOf(t, counter[method]?.(...args) as Promise<unknown>)
      expect(error.code).toBe(code)
      expect(error.message).toContain(text)
      expect(t.meshes.map(member => member.stats().records)).toEqual([0, 0])
    }
  )

  it.each([
    ['members as a string', { members: '3' }],
    ['no member', { members: 0 }],
    ['warm over 1', { warm: 1.1 }],
    ['warm as a percentage', { warm: '90%' }],
    ['warm that is no number', { warm: Number.NaN }],
    ['a signal that is no AbortSignal', { signal: {} }],
    ['a timeout of 0', { timeout: 0 }],
    ['an unknown option', { count: 3 }]
  ])('to ready() (%s) rejects', async (_, options) => {
    const t = await formed(1, { seed: 951 })
    expect((await errorOf(t, mesh(t, 0).ready(options as never))).code).toBe('ERR_MESH_OPTION')
  })
})

it('malformed gossip is refused each time, but causes only one warning a minute', async () => {
  const t = await formed(2, { seed: 954 })
  const warned: string[] = []
  mesh(t, 0).on('warning', ({ code }) => void warned.push(code))
  const outsider = t.network.pubsub({} as never, 'outsider')
  for (let i = 0; i < 20; i++) outsider.publish('cachemesh/sim/members', Uint8Array.of(1, 2, 3))
  await t.run('2s')
  const { linksRefusedTotal, logLinesWithheldTotal } = mesh(t, 0).stats()
  expect(warned).toEqual(['CACHEMESH_GOSSIP_REFUSED'])
  expect(logLinesWithheldTotal).toBe(linksRefusedTotal - 1)
  expect(logLinesWithheldTotal).toBeGreaterThan(10)
})

it('an unknown event of the mesh, or a missing listener, is refused', async () => {
  const member = mesh(await formed(1, { seed: 955 }), 0)
  expect(() => member.on('joined' as never, () => {})).toThrow('to be one of join, leave')
  expect(() => member.on('join', undefined as never)).toThrow('to be a function')
})

it.each<[string, unknown, unknown]>([
  ['cluster(3, { seed: 1 })', 3, undefined],
  ['cluster(3, { seed: 1 })', { seed: 1 }, undefined],
  ['cluster(3, { seed: 1 })', 0, { seed: 1 }],
  ["Did you mean 'loss'?", 3, { seed: 1, faults: { los: 0.1 } }],
  ['Use cut', 3, { seed: 1, faults: { bytesPerSecond: 0 } }],
  ['Delays are milliseconds', 3, { seed: 1, faults: { delayMsMax: '50ms' } }],
  ["Did you mean 'start'?", 3, { seed: 1, strt: LOAD }]
])('a wrong call of cluster is refused with the advice "%s"', (text, size, options) => {
  expect(() => cluster(size as never, options as never)).toThrow(text)
})

it('a cut needs two lists of members, and a wait needs a promise', () => {
  const t = cluster(2, { seed: 1 })
  expect(() => t.cut(0 as never, 1 as never)).toThrow('Write t.cut([0], [1, 2]).')
  expect(() => t.until(LOAD as never)).toThrow("Write t.until(cache.get('k')).")
})

it('a simulated member is slow by a duration, and by nothing else', async () => {
  const t = cluster(1, { seed: 1 })
  expect(() => t.slow(0, undefined as never)).toThrow('to be a duration')
  t.slow(0, '100ms')
  await t.run('1s')
  expect(t.now).toBeGreaterThanOrEqual(1_000)
})
