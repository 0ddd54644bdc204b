/** The limits of the windows, and the order of writes within a turn. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { beforeEach, expect, it } from 'vitest'
import { type Claim, WriteWindows } from '../../../lib/client/write-windows.ts'
import { ManualClock } from '../rpc/manual-clock.ts'

const SMALL = { primary: 'a', bytes: 100 }
const LARGE = { primary: 'a', bytes: 8 * 1024 ** 2 }

let windows: WriteWindows
let begun: string[]
let refused: string[]

beforeEach(() => {
  windows = new WriteWindows(new ManualClock())
  begun = []
  refused = []
})

function write(name: string, claim: Claim): void {
  if (windows.take(claim)) begun.push(name)
  else windows.wait(claim, 1_000, hasRoom => (hasRoom ? begun : refused).push(name))
}

it('a new write does not pass one that has just got room', async () => {
  for (const name of 'abc') write(name, LARGE)
  windows.release(LARGE)
  windows.release(LARGE)
  write('d', LARGE)
  await Promise.resolve()
  expect(begun).toEqual([...'abcd'])
})

it('a small write does not wait for large ones', () => {
  for (const name of 'abc') write(name, LARGE)
  write('small', SMALL)
  expect(begun).toEqual(['a', 'b', 'small'])
})

it.each([
  ['writes', SMALL, 16_384 + 131_072],
  ['bytes', LARGE, 2 + 32]
])('a write is refused while too many %s wait', (_, claim, count) => {
  for (let i = 0; i < count; i++) write('early', claim)
  write('too many', claim)
  windows.release(claim)
  write('late', claim)
  expect(refused).toEqual(['too many'])
})

it('a write begins in the context of its caller, so that its trace goes on', async () => {
  const context = new AsyncLocalStorage<string>()
  for (const name of 'ab') write(name, LARGE)
  context.run('caller', () => windows.wait(LARGE, 1_000, () => begun.push(String(context.getStore()))))
  windows.release(LARGE)
  await Promise.resolve()
  expect(begun.at(-1)).toBe('caller')
})
