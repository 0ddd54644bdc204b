import { expect, it } from 'vitest'
import { RowWatcher, votersIn } from '../../../../lib/cluster/membership/witness-rows.ts'

const rowOf = (version: number) => ({ id: 'a', version, data: '{"name":"web-1","addresses":["a:7700"]}' })

/** Reads the same row every 2 s, from `fromMs` to `toMs`. */
function watch(watcher: RowWatcher, fromMs: number, toMs: number): void {
  for (let nowMs = fromMs; nowMs <= toMs; nowMs += 2_000) watcher.read([rowOf(1)], nowMs)
}

it('a row expires after 10 s without a change, and is back with the next one', () => {
  const watcher = new RowWatcher()
  watch(watcher, 0, 8_000)
  expect([watcher.expiredIds, watcher.addresses]).toEqual([[], ['a:7700']])
  watch(watcher, 10_000, 10_000)
  expect([watcher.expiredIds, watcher.addresses, watcher.renewedAtMs('a')]).toEqual([['a'], [], undefined])
  watcher.read([rowOf(2)], 12_000)
  expect([watcher.expiredIds, watcher.renewedAtMs('a')]).toEqual([[], 12_000])
})

it('the time starts over after a failure, because the others may have lost the witness too', () => {
  const watcher = new RowWatcher()
  watch(watcher, 0, 8_000)
  watcher.failed()
  watch(watcher, 60_000, 68_000)
  expect(watcher.expiredIds).toEqual([])
})

it('a row that has expired stays so after a failure', () => {
  const watcher = new RowWatcher()
  watch(watcher, 0, 10_000)
  watcher.failed()
  watch(watcher, 60_000, 60_000)
  expect(watcher.expiredIds).toEqual(['a'])
})

it('a stall of the reader does not expire a row', () => {
  const watcher = new RowWatcher()
  watch(watcher, 0, 2_000)
  watch(watcher, 60_000, 60_000)
  expect(watcher.expiredIds).toEqual([])
})

it.each([
  ['{', []],
  ['{"ids":["a","a",7,null,"b"]}', ['a', 'b']],
  [`{"ids":["${'x'.repeat(257)}"]}`, []]
])('a list of voters keeps only what a member id can be: %s', (data, ids) => {
  expect(votersIn([{ id: 'voters', version: 3, data }])).toEqual({ version: 3, ids })
})
