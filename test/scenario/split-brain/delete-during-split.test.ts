import { expect, it } from 'vitest'
import { formed, mesh, times } from '../../support/scenario.ts'

const KEYS = times(64, i => `price-${i}`)
const READ_EVERY_MS = 125

/**
 * Members that are cut off from the primary load by themselves. Then the other side deletes the keys. The members become
 * primaries a moment later, and use their results. These results must not count as newer than the delete.
 */
it.each([
  ['has loaded', 0],
  ['is loading', 1_000]
])('a delete during a split replaces the values that the other side %s', { tags: ['long'] }, async (_, originMs) => {
  const old: string[] = []
  for (const deletedAfterMs of times(16, i => 250 * i)) {
    let price = 1
    const load = async (): Promise<number> => {
      const found = price
      await t.sleep(originMs)
      return found
    }
    const t = await formed(4, { seed: 100, start: member => void member.cache('prices', { ttl: '1h', load }) })
    const readAll = (index: number): Promise<unknown[]> =>
      Promise.all(KEYS.map(key => mesh(t, index).cache('prices').get(key)))
    const readFor = async (ms: number): Promise<void> => {
      for (let passedMs = 0; passedMs < ms; passedMs += READ_EVERY_MS) {
        void readAll(2)
        void readAll(3)
        await t.run(READ_EVERY_MS)
      }
    }

    t.cut([0, 1], [2, 3])
    await readFor(deletedAfterMs)
    // The clocks differ by some milliseconds, so no load begins together with the delete.
    await t.run(50)
    price = 2
    for (const key of KEYS) void mesh(t, 0).cache('prices').delete(key)
    await t.run(50)
    await readFor(8_000)
    t.heal()
    await t.run('10s')
    const found = (await t.until(Promise.all(times(4, readAll)))).flat()
    const count = found.filter(value => value !== 2).length
    if (count > 0) old.push(`deleted after ${deletedAfterMs} ms: ${count} old values`)
  }
  expect(old).toEqual([])
})
