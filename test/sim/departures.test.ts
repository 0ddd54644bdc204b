import { expect, it } from 'vitest'
import { Broadcast } from '../../lib/client/broadcast.ts'
import { plant } from '../plant.ts'
import { withSeeds } from '../seeds.ts'
import { runDepartures } from './departures.ts'
import { expectFoundIn } from './planted.ts'

withSeeds('no call fails while one member departs', { from: 1, count: 6 }, async seed => {
  expect((await runDepartures(seed)).violation, `replay: npm run sim -- --departures --seed ${seed}`).toBeUndefined()
})

it('random departures find a list of keys that gives up before a lost machine is found', {
  tags: ['long']
}, async () => {
  const { pages } = Broadcast.prototype
  plant(Broadcast.prototype, 'pages', function (this: Broadcast, definition, prefix, _timeoutMs, signal) {
    return pages.call(this, definition, prefix, 2_000, signal)
  })
  await expectFoundIn(seed => runDepartures(seed, { knobs: { departure: 'powerLoss' } }), /no call fails: the size/)
})
