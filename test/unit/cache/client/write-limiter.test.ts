/** The limits of the windows, and the order of writes within a turn. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { beforeEach, expect, it } from 'vitest'
import { type Claim, LOCAL, type Target, WriteLimiter } from '../../../../lib/cache/client/write-limiter.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

const SMALL = 100
const LARGE = 8 * 1024 ** 2

const context = new AsyncLocalStorage<string>()
let limiter: WriteLimiter
let memberCount: number
let begun: string[]
let refused: string[]

beforeEach(() => {
  memberCount = 3
  limiter = new WriteLimiter(new ManualClock(), () => memberCount)
  begun = []
  refused = []
})

function write(key: string, bytes: number, primary: Target = 'a'): Claim {
  const name = { namespace: 'n', key }
  const claim = limiter.claim(name, primary, bytes) as Claim
  if (limiter.take(claim)) begun.push(key)
  else limiter.wait(name, claim, 1_000, hasCapacity => (hasCapacity ? begun : refused).push(context.getStore() ?? key))
  return claim
}

const fill = (primary = 'a') => [write('a', LARGE, primary), write('b', LARGE, primary)] as const

it('a new write does not pass one that has just got capacity', async () => {
  const open = fill()
  write('c', LARGE)
  for (const claim of open) limiter.ended(claim)
  write('d', LARGE)
  await Promise.resolve()
  expect(begun).toEqual([...'abcd'])
})

it('a write waits in another window only behind a write of its key', () => {
  fill()
  write('c', LARGE)
  write('c', SMALL)
  write('c', SMALL, 'next primary')
  write('d', SMALL)
  expect(begun).toEqual([...'abd'])
})

it('a window takes one request if the others have many bytes under way', () => {
  for (const primary of 'abcde') fill(primary)
  expect(begun).toHaveLength(9)
})

it.each([
  ['writes', SMALL, 16_384 + 131_072],
  ['bytes', LARGE, 2 + 32]
])('a write is refused while too many %s wait', { tags: ['long'] }, (_, bytes, count) => {
  const first = write('first', bytes)
  for (let i = 1; i < count; i++) write('early', bytes)
  write('too many', bytes)
  limiter.ended(first)
  write('late', bytes)
  expect(refused).toEqual(['too many'])
})

it('a write begins in the context of its caller, so that its trace goes on', async () => {
  const [first] = fill()
  context.run('caller', () => write('c', LARGE))
  limiter.ended(first)
  await Promise.resolve()
  expect(begun.at(-1)).toBe('caller')
})

it('the bytes of local writes count against no window', () => {
  for (let i = 0; i < 20; i++) write(`local-${i}`, LARGE, LOCAL)
  fill()
  expect(begun).toHaveLength(22)
})

it.each([
  [5, 16_384],
  [9, 8_192],
  [200, 1_024]
])('each of %i members has %i writes in flight to a primary', (count, inFlight) => {
  memberCount = count
  for (let i = 0; i <= inFlight; i++) write(`k${i}`, SMALL)
  expect(begun).toHaveLength(inFlight)
})
