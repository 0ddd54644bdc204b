/**
 * A rolling deploy of members at 90 % of a core loses no value (replication.md P11). The data and `transferRate` are
 * scaled down alike, so each transfer takes as long as with the named size and the default rate.
 *
 * @module-tag long
 */
import { expect, it } from 'vitest'
import { cluster } from '../../../lib/testing.ts'
import { replaceInTurn } from '../../support/rolling-deploy.ts'
import { mesh, products, times } from '../../support/scenario.ts'

const MEMBERS = 5
const SCALE = 64
const MB = 1024 ** 2
const KEYS = times(2_000, i => `session ${i}`)

it.each([
  { storeMb: 1_024, surge: 2, end: 'leave', timeout: '15s' },
  { storeMb: 2_048, surge: 1, end: 'leave', timeout: undefined },
  { storeMb: 200, surge: 1, end: 'exit', timeout: undefined },
  // These are just small enough for the newcomers to serve first.
  { storeMb: 48, surge: 1, end: 'exit', timeout: undefined },
  { storeMb: 48, surge: 5, end: 'leave', timeout: undefined }
] as const)(
  'with $storeMb MB in each member, a surge of $surge, and $end',
  async ({ storeMb, surge, end, timeout }) => {
    const t = cluster(2 * MEMBERS, {
      seed: 1612,
      newIds: true,
      options: { transferRate: (32 * MB) / SCALE, memory: '128mb' },
      start: member => member.cache('products', { ttl: '1d', near: false })
    })
    const pairs = times(MEMBERS, index => [index, MEMBERS + index] as const)
    for (const [, fresh] of pairs) t.crash(fresh)
    await t.run('5s')
    const value = new Uint8Array((MEMBERS * storeMb * MB) / 2 / SCALE / KEYS.length)
    for (let i = 0; i < KEYS.length; i += 250)
      await t.until(products(t, 0).setMany(KEYS.slice(i, i + 250).map(key => [key, value])))
    for (const [old] of pairs) t.useCpu(old, 0.9)
    await t.run('20s')

    const servedFirst: number[] = []
    const serve = (index: number): void => {
      if (mesh(t, index).stats().primaryPartitions === 0) servedFirst.push(index)
    }
    const stop = async (index: number): Promise<void> => {
      if (end === 'leave') await mesh(t, index).leave({ timeout })
      t.crash(index)
    }
    await t.until(replaceInTurn(t, { pairs, surge, cpu: 0.9, serve, stop }), '10m')
    await t.run('70s')

    expect(await t.until(products(t, MEMBERS).size())).toBe(KEYS.length)
    expect(servedFirst.includes(MEMBERS)).toBe(storeMb === 48)
  }
)
