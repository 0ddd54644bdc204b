import { expect, test } from 'vitest'
import { READ_LEASE_MS_MAX } from '../../../lib/cache/near-cache/read-lease-manager.ts'
import { SUSPECT_MS, TAKEOVER_MS } from '../../../lib/cluster/membership/peer-state.ts'

test('read leases end, and a paused primary distrusts its view, before a successor takes over', () => {
  expect(READ_LEASE_MS_MAX).toBeLessThan(SUSPECT_MS)
  expect(SUSPECT_MS).toBeLessThan(TAKEOVER_MS)
})
