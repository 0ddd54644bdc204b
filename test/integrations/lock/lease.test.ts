import { afterEach, beforeEach, expect, it, vi } from 'vitest'
import { HeldLock } from '../../../lib/integrations/lock/lease.ts'

beforeEach(() => {
  vi.useFakeTimers()
})

afterEach(() => {
  vi.useRealTimers()
})

it('a lock that cannot be renewed is lost after 95 % of its TTL, counted from the request', () => {
  const grant = {
    name: 'import',
    token: 1,
    ttlMs: 1_000,
    requestedAtMs: performance.now(),
    renew: () => new Promise<boolean>(() => {}),
    free: async () => {}
  }
  vi.advanceTimersByTime(100)
  const lock = new HeldLock({ warn: () => {} }, grant)
  vi.advanceTimersByTime(849)
  expect(lock.isHeld).toBe(true)
  vi.advanceTimersByTime(1)
  expect(lock.signal.reason).toMatchObject({ code: 'ERR_MESH_LOCK_LOST' })
  expect(lock.isHeld).toBe(false)
})
