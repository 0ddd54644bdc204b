import type { Socket } from 'node:net'
import { PassThrough } from 'node:stream'
import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { UnauthenticatedClients } from '../../../lib/integrations/server/unauthenticated.ts'

beforeEach(() => {
  vi.useFakeTimers()
})
afterEach(() => {
  vi.useRealTimers()
})

const client = (remotePort: number): Socket => Object.assign(new PassThrough(), { remotePort }) as unknown as Socket

it('a client without the password is cut off in time, however much it says', () => {
  const unauthenticated = new UnauthenticatedClients()
  const anonymous = client(1)
  const authenticated = client(2)
  unauthenticated.enter(anonymous)
  unauthenticated.enter(authenticated)
  unauthenticated.admit(authenticated)
  for (let second = 0; second < 10; second++) {
    anonymous.write('x')
    vi.advanceTimersByTime(1_000)
  }
  expect([anonymous.destroyed, authenticated.destroyed]).toEqual([true, false])
})

it('the oldest unauthenticated client makes room for a new client', () => {
  const unauthenticated = new UnauthenticatedClients()
  const waiting = Array.from({ length: 1_000 }, (_, port) => client(port))
  for (const each of waiting) unauthenticated.enter(each)
  expect(waiting.filter(each => !each.destroyed)).toEqual(waiting.slice(-256))
})
