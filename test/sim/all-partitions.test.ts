/**
 * A few histories of each kind with the 4,096 partitions that users get. The other tests of the simulator run with 256.
 *
 * @module-tag long
 * @module-tag all-partitions
 */
import { expect, it } from 'vitest'
import { PARTITIONS } from '../../lib/cluster/placement/hash.ts'
import { HISTORIES, KINDS } from './kinds.ts'
import { replayCommand } from './replay.ts'
import { runSeed } from './run.ts'

const SEEDS = [1, 2]

it('runs with all partitions', () => {
  expect(PARTITIONS).toBe(4_096)
})

it.each(SEEDS)('the default history of seed %i has no violation', async seed => {
  expect((await runSeed(seed)).violation, replayCommand(seed)).toBeUndefined()
})

it.each(KINDS.flatMap(kind => SEEDS.map(seed => [kind, seed] as const)))(
  'the history with --%s of seed %i has no violation',
  async (kind, seed) => {
    expect((await HISTORIES[kind](seed)).violation, replayCommand(seed, kind)).toBeUndefined()
  }
)
