import type { Socket } from 'node:net'
import { PassThrough } from 'node:stream'
import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { Strangers } from '../../../lib/integrations/server/unauthenticated.ts'

beforeEach(() => {
  vi.useFakeTimers()
})
afterEach(() => {
  vi.useRealTimers()
})

const client = (remotePort: number): Socket => Object.assign(new PassThrough(), { remotePort }) as unknown as Socket

it('a client without the password is cut off in time, however much it says', () => {
  const strangers = new Strangers()
  const [stranger, friend] = [client(1), client(2)]
  strangers.enter(stranger)
  strangers.enter(friend)
  strangers.admit(friend)
  for (let second = 0; second < 10; second++) {
    stranger.write('x')
    vi.advanceTimersByTime(1_000)
  }
  expect([stranger.destroyed, friend.destroyed]).toEqual([true, false])
})

it('the oldest stranger makes room for a new client', () => {
  const strangers = new Strangers()
  const waiting = Array.from({ length: 1_000 }, (_, port) => client(port))
  for (const each of waiting) strangers.enter(each)
  expect(waiting.filter(each => !each.destroyed)).toEqual(waiting.slice(-256))
})
