import { beforeEach, expect, it, vi } from 'vitest'
import { turn } from '../../../../lib/adapters/node-runtime.ts'
import { cacheDefinition } from '../../../../lib/api/cache-options.ts'
import type { PendingReadDeps } from '../../../../lib/cache/client/pending-read.ts'
import { ReadCoalescer } from '../../../../lib/cache/client/read-coalescer.ts'
import type { ReadRequest } from '../../../../lib/cache/client/read-request.ts'
import type { OpenCall } from '../../../../lib/cluster/rpc/client.ts'
import type { Topology } from '../../../../lib/cluster/topology/topology.ts'
import { fake, fakeTopology } from '../../../support/fake-context.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

const definition = cacheDefinition('c', { ttl: '1h', backups: 0 })
const REQUEST = { definition, key: 'k', encodedKey: 'sk', mode: 'stored', freshness: 'usual' } as ReadRequest
const NO_LIMITS = { signal: undefined, timeoutMs: undefined, beganMs: 0 }

/** The requests to other members. None of them gets a reply. */
let requests: { peer: string; sent: boolean }[]

beforeEach(() => {
  requests = []
})

function begin(peer: string): OpenCall {
  const departure = { peer, sent: false }
  requests.push(departure)
  return fake<OpenCall>({ departure })
}

function coalescerWith(answers: Partial<Topology>, primary: PendingReadDeps['primary'] = fake()): ReadCoalescer {
  const topology = fakeTopology({
    state: 'ready',
    partitionOf: () => 0,
    responsivenessOf: () => 'prompt',
    isReachable: () => true,
    ...answers
  })
  return new ReadCoalescer(
    fake({ clock: new ManualClock(), timeoutMs: 1_000, client: fake({ begin }), topology, primary })
  )
}

it('a read shares a request that is still queued, but not one that was sent (requests.md Q5)', () => {
  const coalescer = coalescerWith({ primaryOf: () => 'primary' })
  void coalescer.read(REQUEST, NO_LIMITS)
  void coalescer.read(REQUEST, NO_LIMITS)
  expect(requests).toHaveLength(1)

  for (const request of requests) request.sent = true
  void coalescer.read(REQUEST, NO_LIMITS)
  expect(requests).toHaveLength(2)
})

it('a read whose partition moves away from this member goes to the new primary, without a view sync', async () => {
  let primary = 'self'
  const syncViewWith = vi.fn(async () => {})
  const read: PendingReadDeps['primary']['read'] = (_peer, _request, respond) => {
    primary = 'next'
    respond({ type: 'notPrimary' })
    return undefined
  }
  const coalescer = coalescerWith(
    { primaryOf: () => primary, nextChange: async () => {}, syncViewWith },
    fake({ read })
  )
  void coalescer.read(REQUEST, NO_LIMITS)
  await turn()
  expect(requests).toMatchObject([{ peer: 'next' }])
  expect(syncViewWith).not.toHaveBeenCalled()
})
