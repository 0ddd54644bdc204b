import { expect, it } from 'vitest'
import { LoadBackoffs } from '../../../lib/loading/back-off.ts'
import { ManualClock } from '../rpc/manual-clock.ts'

it.each([
  ['10,000 keys', 9_756, 10],
  ['8 MB of errors', 500, 7_600]
])('failed loads are remembered for at most %s, and the oldest are forgotten first', (_, keysMax, length) => {
  const loadBackoffs = new LoadBackoffs(new ManualClock())
  const last = { code: 'ERR_MESH_LOAD', bytes: new Uint8Array(0), failure: 'x'.repeat(length) } as const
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
  const last = { code: 'ERR_MESH_LOAD', bytes: new Uint8Array(0), failure: 'no' } as const
  const keys = Array.from({ length: 1_000 }, (_, i) => String(i).padEnd(8_000))
  for (const key of keys) loadBackoffs.failed('n', key, last, 100)
  expect(keys.filter(key => loadBackoffs.of('n', key) !== undefined).length).toBe(499)
})
