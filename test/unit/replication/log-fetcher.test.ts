import { expect, test, vi } from 'vitest'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { CallFailed, type RpcClient } from '../../../lib/cluster/rpc/client.ts'
import { LogFetcher, type LogFetcherDeps } from '../../../lib/replication/log-fetcher.ts'
import { RateLimiter } from '../../../lib/replication/rate-limiter.ts'
import { NOTHING_PURGED } from '../../../lib/replication/state/entries.ts'
import type { Partition } from '../../../lib/replication/state/partition.ts'
import type { ReplicaProgress } from '../../../lib/replication/state/progress-tracker.ts'
import { fake } from '../../support/fake-context.ts'
import { ManualClock } from '../cluster/rpc/manual-clock.ts'

/** More than the stack can hold, if each fetch were to begin the next one. */
const MANY = 30_000
const GAP = { after: 0, below: 0 }

function start(begin: () => void) {
  const clock = new ManualClock()
  const client = fake<RpcClient>({
    transfer: (_peer, _request, onEnd) => {
      begin()
      onEnd(new CallFailed('overloaded', false))
    }
  })
  const logFetcher = new LogFetcher(
    fake<LogFetcherDeps>({
      clock,
      client,
      stats: new Stats(),
      rateLimiter: new RateLimiter(clock, 1e9),
      hasCallers: () => false
    })
  )
  const partitions = Array.from({ length: MANY }, (_, number) => {
    const other = fake<ReplicaProgress>({ phase: 'merging' })
    const progressTracker = fake<Partition['progressTracker']>({ find: () => other })
    return fake<Partition>({ number, promised: { stamp: 1, member: 'self' }, progressTracker })
  })
  for (const partition of partitions) logFetcher.fetch(partition, 'peer', GAP)
  return { clock, logFetcher, partitions }
}

test('a new epoch makes thousands of fetches void', { tags: ['long'] }, () => {
  let requests = 0
  const { clock, logFetcher, partitions } = start(() => requests++)
  for (const partition of partitions) Object.assign(partition, { promised: { stamp: 2, member: 'other' } })
  clock.endTurn()
  expect([requests, logFetcher.pending]).toEqual([0, 0])
})

test('a busy member refuses a few fetches, and gets them again', () => {
  let requests = 0
  const { clock, logFetcher } = start(() => requests++)
  clock.endTurn()
  expect([requests, logFetcher.pending]).toEqual([8, MANY])
  clock.pass(20)
  clock.endTurn()
  expect([requests, logFetcher.pending]).toEqual([16, MANY])
})

test('a page that arrives after its fetch was restarted is ignored', () => {
  const clock = new ManualClock()
  const inFlight: Parameters<RpcClient['transfer']>[2][] = []
  const logFetcher = new LogFetcher(
    fake<LogFetcherDeps>({
      clock,
      client: fake<RpcClient>({ transfer: (_peer, _request, onEnd) => void inFlight.push(onEnd) }),
      stats: new Stats(),
      meshClock: fake({}),
      dedupTable: fake({}),
      sentTombstones: fake({ merge: () => {} }),
      rateLimiter: new RateLimiter(clock, 1e9),
      hasCallers: () => true
    })
  )
  const fetched = vi.fn()
  const progress = fake<ReplicaProgress>({ phase: 'copying' })
  const partition = fake<Partition>({
    number: 0,
    promised: { stamp: 1, member: 'self' },
    progressTracker: fake({ find: () => progress }),
    logRecovery: fake({ fetched })
  })
  logFetcher.fetch(partition, 'peer', GAP)
  logFetcher.fetch(partition, 'peer', GAP)

  const page = {
    entries: [],
    isComplete: true,
    purged: NOTHING_PURGED,
    digests: undefined,
    writers: [],
    clearedWrites: [],
    tombstones: []
  }
  const [outdated, current] = inFlight
  outdated?.({ type: 'fetched', ...page })
  expect(fetched).not.toHaveBeenCalled()
  current?.({ type: 'fetched', ...page })
  expect(fetched).toHaveBeenCalledOnce()
})
