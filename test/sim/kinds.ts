/** The kinds of histories other than the default one, by their option of `npm run sim`. */

import { runDepartures } from './departures/departures.ts'
import { runDeploys } from './deploys/deploys.ts'
import { runFull } from './full/full.ts'
import { runLeases } from './leases/leases.ts'
import { runOverlaps } from './overlaps/overlaps.ts'
import { runRegions } from './regions/regions.ts'
import { runRestarts } from './restarts/restarts.ts'
import { runShutdowns } from './shutdowns/shutdowns.ts'
import { runSplits } from './splits/splits.ts'
import { runStalls } from './stalls/stalls.ts'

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
