import { expect, it } from 'vitest'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { LoadBackoffs } from '../../../../lib/cache/loading/backoff.ts'
import { refused } from '../../../../lib/cache/loading/load-result.ts'
import { LoadResultHandler } from '../../../../lib/cache/loading/load-result-handler.ts'
import { PendingLoad } from '../../../../lib/cache/loading/single-flight.ts'
import { MeshClock } from '../../../../lib/store/version.ts'
import { fake } from '../../../support/fake-context.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

it('a load that the circuit breaker refuses restarts the backoff of its key, and counts as no failure', () => {
  const clock = new ManualClock()
  const loadBackoffs = new LoadBackoffs(clock)
  const handler = new LoadResultHandler(
    fake({
      self: 'self',
      meshClock: new MeshClock(clock),
      stats: new Stats(),
      loadBackoffs,
      singleFlight: fake({ end: () => {} }),
      keyHistory: fake({ note: () => {} }),
      versions: fake({ declared: () => undefined }),
      replicator: fake({ isSyncing: () => false }),
      topology: fake({}),
      store: fake({ value: () => undefined })
    }),
    () => {}
  )
  const timedOut = refused('ERR_MESH_LOAD_TIMEOUT', 'too slow')
  loadBackoffs.failed('n', 'bad', { ...timedOut, failedAt: 'self', isConfirmed: false }, 100)
  clock.pass(150)

  for (const key of ['bad', 'good'])
    handler.finish(new PendingLoad('n', key, 0, 'miss', clock.monotonic()), refused('ERR_MESH_BACKOFF', 'open'))
  expect(loadBackoffs.of('n', 'bad')).toMatchObject({ failures: 1, leftMs: 100, last: { failure: 'too slow' } })
  expect(loadBackoffs.of('n', 'good')).toBeUndefined()
})
