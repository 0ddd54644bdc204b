/** The kinds of histories other than the default one, by their option of `npm run sim`. */

import { runDepartures } from './departures.ts'
import { runDeploys } from './deploys.ts'
import { runFull } from './full.ts'
import { runLeases } from './leases.ts'
import { runOverlaps } from './overlaps.ts'
import { runRegions } from './regions.ts'
import { runRestarts } from './restarts.ts'
import { runShutdowns } from './shutdowns.ts'
import { runSplits } from './splits.ts'
import { runStalls } from './stalls.ts'

export const HISTORIES = {
  restarts: runRestarts,
  regions: runRegions,
  deploys: runDeploys,
  overlaps: runOverlaps,
  shutdowns: runShutdowns,
  splits: runSplits,
  stalls: runStalls,
  departures: runDepartures,
  full: runFull,
  leases: runLeases
}

export const KINDS = Object.keys(HISTORIES) as (keyof typeof HISTORIES)[]
