import { LRUCache } from 'lru-cache'
import { expect, it, vi } from 'vitest'
import { LoadBackoffs } from '../../../../lib/cache/loading/backoff.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

it.each([
  ['10,000 keys', 9_756, 10],
  ['8 MB of errors', 500, 7_600]
])('failed loads are remembered for at most %s, and the oldest are forgotten first', (_, keysMax, length) => {
  const loadBackoffs = new LoadBackoffs(new ManualClock())
  const last = {
    code: 'ERR_MESH_LOAD',
    bytes: new Uint8Array(0),
    failure: 'x'.repeat(length),
    failedAt: 'a',
    isConfirmed: false
  } as const
  const fail = (key: string): void => loadBackoffs.failed('n', key, last, 100)
  for (let i = 0; i < keysMax; i++) fail(`k${i}`)
  fail('k0')
  fail('last')
  const keys = [...Array.from({ length: keysMax }, (_, i) => `k${i}`), 'last']
  expect(keys.filter(key => loadBackoffs.of('n', key) !== undefined).length).toBe(keysMax)
  expect(['k0', 'k1', 'last'].map(key => loadBackoffs.of('n', key) !== undefined)).toEqual([true, false, true])
})

it('long keys count with their length', () => {
  const loadBackoffs = new LoadBackoffs(new ManualClock())
  const last = {
    code: 'ERR_MESH_LOAD',
    bytes: new Uint8Array(0),
    failure: 'no',
    failedAt: 'a',
    isConfirmed: false
  } as const
  const keys = Array.from({ length: 1_000 }, (_, i) => String(i).padEnd(8_000))
  for (const key of keys) loadBackoffs.failed('n', key, last, 100)
  expect(keys.filter(key => loadBackoffs.of('n', key) !== undefined).length).toBe(499)
})

it('a clear forgets old failures of all caches, so the next one need not look at them', () => {
  const clock = new ManualClock()
  const loadBackoffs = new LoadBackoffs(clock)
  const last = {
    code: 'ERR_MESH_LOAD',
    bytes: new Uint8Array(0),
    failure: 'no',
    failedAt: 'a',
    isConfirmed: false
  } as const
  const set = vi.spyOn(LRUCache.prototype, 'set')
  loadBackoffs.failed('n', 'old', last, 100)
  const [table] = set.mock.contexts
  set.mockRestore()
  clock.pass(61_000)
  loadBackoffs.failed('n', 'new', last, 100)
  loadBackoffs.cleared('other', '')
  expect(table).toHaveProperty('size', 1)
  expect(loadBackoffs.of('n', 'new')).toBeDefined()
})
