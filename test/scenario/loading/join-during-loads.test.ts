/**
 * A member joins while the others ask for 200 cold keys. A load takes up to half a second. A key that moves to the new
 * member during its load may need a second one. No key needs a third.
 */
import { describe, expect, it } from 'vitest'
import { KEYS, type Kind, MOVING, originMs, STAYING, STORM_MS, Storm, stormsOf } from '../../support/storm.ts'

async function joinDuringLoads(seed: number, kind: Kind): Promise<Storm> {
  const storm = new Storm(seed, { size: MOVING + 1, kind, originMs, absent: 1 })
  const { t } = storm
  await t.run('2s')
  storm.begin(STAYING, KEYS, STORM_MS)
  await t.run(storm.dice.float() * STORM_MS)
  t.restart(MOVING)
  // The new member soon asks for the keys too.
  void t.sleep('150ms').then(() => storm.begin([MOVING], KEYS, STORM_MS))
  await t.run('25s')
  return storm
}

describe.each(['load', 'getOrSet'] as const)('200 cold keys (%s)', kind => {
  it('are loaded at most twice each if a member joins meanwhile', { tags: ['long'] }, async () => {
    const storms = await stormsOf(seed => joinDuringLoads(seed, kind))
    expect(storms.flatMap(storm => storm.unserved([...STAYING, MOVING]))).toEqual([])
    expect(Math.max(...storms.map(storm => storm.callsMax))).toBeLessThanOrEqual(2)
  })
})
