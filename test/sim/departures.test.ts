import { expect } from 'vitest'
import { withSeeds } from '../seeds.ts'
import { runDepartures } from './departures.ts'

withSeeds('no call fails while one member departs', { from: 1, count: 6 }, async seed => {
  expect((await runDepartures(seed)).violation, `replay: npm run sim -- --departures --seed ${seed}`).toBeUndefined()
})
