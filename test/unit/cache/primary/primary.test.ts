import { expect, it, vi } from 'vitest'
import { Primary } from '../../../../lib/cache/primary/primary.ts'
import { MeshClock } from '../../../../lib/store/version.ts'
import { FakeServer, fake, fakeTopology } from '../../../support/fake-context.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

it.each([
  ['with a loader loads at once if the missing members are cut off', 'lease', true, 1],
  ['with a loader waits if a missing member can be reached', 'lease', false, 0],
  ['without a loader waits even if the missing members are cut off', 'stored', true, 0]
] as const)('while its partition is syncing, a read %s', (_, mode, areCutOff, loads) => {
  const primary = new Primary(
    fake({
      server: new FakeServer(),
      links: fake({ listen: () => {} }),
      meshClock: new MeshClock(new ManualClock()),
      loadRules: fake({ whenWritten: () => undefined }),
      singleFlight: fake(),
      versions: fake({ othersOf: () => [] }),
      store: fake({ value: () => undefined }),
      topology: fakeTopology({ partitionOf: () => 0, movingMs: () => 0 }),
      replicator: fake({ isSyncing: () => true, awaitsOnlyCutOff: () => areCutOff, whenReady: () => true })
    })
  )
  const join = vi.spyOn(primary.loadCoordinator, 'join').mockReturnValue(undefined)
  const respond = vi.fn()
  primary.read('peer', { type: 'read', namespace: 'n', key: 'sk', mode, freshness: 'usual' }, respond)
  expect(join).toHaveBeenCalledTimes(loads)
  expect(respond).not.toHaveBeenCalledWith({ type: 'absent' })
})
