/**
 * A member leaves while all members ask for 200 cold keys. A load takes up to half a second. The leaving member still
 * finishes its own loads and those under its leases. So only keys that others ask for again need a second one.
 */
import { describe, expect, it } from 'vitest'
import { KEYS, type Kind, MOVING, originMs, STAYING, STORM_MS, Storm, stormsOf } from '../../support/storm.ts'

/** All members ask before the leave. With `askAgain`, the remaining ones also ask during and after it. */
async function leaveDuringLoads(seed: number, kind: Kind, askAgain: boolean): Promise<Storm> {
  const storm = new Storm(seed, { size: MOVING + 1, kind, originMs })
  const { t } = storm
  await t.run('2s')
  const beforeMs = 40 + storm.dice.float() * 400
  storm.begin([...STAYING, MOVING], KEYS, beforeMs)
  if (askAgain) void t.sleep(beforeMs).then(() => storm.begin(STAYING, KEYS, STORM_MS))
  await t.run(beforeMs)
  const leaving = t.meshes[MOVING]
  void leaving?.leave().then(() => t.crash(MOVING))
  await t.run('25s')
  expect(leaving?.state).toBe('left')
  return storm
}

describe.each(['load', 'getOrSet'] as const)('200 cold keys (%s)', kind => {
  it('are loaded once each if a member leaves while all members wait', { tags: ['long'] }, async () => {
    const storms = await stormsOf(seed => leaveDuringLoads(seed, kind, false))
    expect(storms.flatMap(storm => storm.unserved(STAYING))).toEqual([])
    expect(Math.max(...storms.map(storm => storm.callsMax))).toBe(1)
  })

  it('are loaded at most twice each if a member leaves and the others ask again', { tags: ['long'] }, async () => {
    const storms = await stormsOf(seed => leaveDuringLoads(seed, kind, true))
    expect(storms.flatMap(storm => storm.unserved(STAYING))).toEqual([])
    expect(Math.max(...storms.map(storm => storm.callsMax))).toBeLessThanOrEqual(2)
  })
})
