/**
 * A primary that has not received the records of its partition yet cannot tell whether a key exists, or whether its own
 * record is current (replication.md P3). Here the other members answer its questions late, as busy or throttled processes do.
 */
import { describe, expect, it, vi } from 'vitest'
import { LogFetcher } from '../../../lib/replication/log-fetcher.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { errorOf, keysOf, mesh, products, times, withProducts } from '../../support/scenario.ts'

/** Delays the first step of each takeover, in which the new primary asks the others for the state of their logs. */
function delayTakeovers(t: Cluster, delayMs: number): void {
  const { requestState } = LogFetcher.prototype
  vi.spyOn(LogFetcher.prototype, 'requestState').mockImplementation(function (this: LogFetcher, ...question) {
    void t.sleep(delayMs).then(() => requestState.apply(this, question))
  })
}

describe('a member that has started alone, and then meets the mesh', () => {
  async function joinedLate(seed: number, delayMs: number) {
    const t = await withProducts(3, seed)
    const keys = keysOf(t, 2, 20)
    await t.until(mesh(t, 2).leave())
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'session'] as const)))
    t.cut([2], [0, 1])
    t.restart(2)
    await t.run('20s')
    delayTakeovers(t, delayMs)
    t.heal()
    while (t.meshes.some(member => member.members.length < 3)) await t.run('20ms')
    return { t, keys }
  }

  it('does not report existing values as missing', async () => {
    const { t, keys } = await joinedLate(7101, 3_000)
    const reads = [0, 2].flatMap(by => keys.map(key => products(t, by).get(key)))
    expect(await t.until(Promise.all(reads))).toEqual(times(40, () => 'session'))
  })

  it('makes getMany and has wait too', async () => {
    const { t, keys } = await joinedLate(7102, 3_000)
    const reads = Promise.all([products(t, 2).getMany(keys), products(t, 2).has(keys[0] as string)])
    expect(await t.until(reads)).toEqual([keys.map(() => 'session'), true])
  })

  it.each([0, 2])('fails a read of member %i at its deadline', async by => {
    const { t } = await joinedLate(7103, 30_000)
    const [unwritten] = keysOf(t, 2, 21).slice(-1) as [string]
    const beganMs = t.now
    const error = await errorOf(t, products(t, by).get(unwritten))
    expect([error.code, error.message]).toEqual(['ERR_MESH_TIMEOUT', expect.stringContaining('still receiving')])
    expect(t.now - beganMs).toBeLessThanOrEqual(5_000)
  })
})

describe('a member that wakes after the others have declared it dead', () => {
  async function woken(seed: number, load?: () => string) {
    const t = await withProducts(3, seed, load === undefined ? {} : { load })
    const keys = keysOf(t, 0, 20)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'old'] as const)))
    await t.run('1s')
    t.pause(0)
    await t.run('6s')
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'new'] as const)))
    await t.until(products(t, 1).delete(keys[0] as string))
    delayTakeovers(t, 2_000)
    t.resume(0)
    await t.run('600ms')
    const read = (by: number) => Promise.all(keys.map(key => products(t, by).get(key)))
    return { t, read }
  }

  it('returns no value that was replaced or deleted meanwhile', async () => {
    const { t, read } = await woken(7104)
    const current = [undefined, ...times(19, () => 'new')]
    expect(await t.until(Promise.all([read(0), read(1)]))).toEqual([current, current])
  })

  it('loads instead of waiting, if the cache has a loader', async () => {
    const { t, read } = await woken(7105, () => 'new')
    const beganMs = t.now
    expect(await t.until(read(0))).toEqual(times(20, () => 'new'))
    expect(t.now - beganMs).toBeLessThan(1_000)
  })
})
