/** In a planned handover, the successor answers at once, and bulk copies yield (replication.md P3 and P5). */
import { describe, expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { type SentMessage, spyOnMessages } from '../../support/messages.ts'
import { keysOf, mesh, primaryOfKey, products, times, watch, weighing, withProducts } from '../../support/scenario.ts'

const [LEAVER, READER, FROZEN] = [0, 4, 5]
const VALUE = 'x'.repeat(10_000)

describe('while a takeover waits for a frozen member, the successor', () => {
  /** Returns as soon as the reader has seen the leaver resign, with keys whose new primary is not frozen. */
  async function handOver(seed: number) {
    const t = await withProducts(6, seed, { near: false }, { options: weighing([1, 1, 1, 1, 0, 1]) })
    const keys = keysOf(t, LEAVER, 100)
    await t.until(products(t, READER).setMany(keys.slice(0, 50).map(key => [key, 'v1'] as const)))
    watch(t, mesh(t, LEAVER).leave())
    while (mesh(t, LEAVER).stats().primaryPartitions > 0) await t.run(0.05)
    t.pause(FROZEN)
    while (primaryOfKey(t, keys[0] as string, { by: READER }) === LEAVER) await t.run(0.05)
    const isServed = (key: string): boolean => primaryOfKey(t, key, { by: READER }) !== FROZEN
    return { t, stored: keys.slice(0, 50).filter(isServed), missing: keys.slice(50).filter(isServed) }
  }

  it('answers the reads of stored keys', { tags: ['long'] }, async () => {
    const { t, stored } = await handOver(13_310)
    const reads = stored.map(key => watch(t, products(t, READER).getEntry(key, { from: 'primary' })))
    await t.run(30)
    expect(reads.map(({ state }) => state)).toEqual(stored.map(() => 'fulfilled'))
    for (const { promise } of reads) expect(await promise).toMatchObject({ value: 'v1', from: 'primary' })
  })

  it('lets misses and writes wait, because the frozen member may have records', { tags: ['long'] }, async () => {
    const { t, stored, missing } = await handOver(13_311)
    const cache = products(t, READER)
    const calls = [cache.get(missing[0] as string, { from: 'primary' }), cache.set(stored[0] as string, 'v2')]
    const watched = calls.map(call => watch<unknown>(t, call))
    await t.run(30)
    expect(watched.map(({ state }) => state)).toEqual(['pending', 'pending'])
    t.resume(FROZEN)
    await t.until(Promise.all(calls))
  })
})

describe('the largest batch of a bulk copy', () => {
  async function withValues(seed: number): Promise<Cluster> {
    const t = await withProducts(4, seed, { near: false })
    await t.until(mesh(t, 3).leave())
    await t.until(products(t, 0).setMany(times(600, i => [`key-${i}`, VALUE] as const)))
    await t.run('5s')
    return t
  }

  function valuesOfLargestBatch(sent: readonly SentMessage[]): number {
    const counts = sent.map(({ message }) =>
      message.type === 'follow' ? message.parts.flatMap(({ entries }) => entries).length : 0
    )
    return Math.max(...counts)
  }

  it('is small while a member joins', { tags: ['long'] }, async () => {
    const t = await withValues(13_320)
    const sent = spyOnMessages(t, 0)
    t.restart(3)
    await t.run('2s')
    expect(valuesOfLargestBatch(sent)).toBeGreaterThan(0)
    expect(valuesOfLargestBatch(sent)).toBeLessThanOrEqual(8)
  })

  it('has the full size after a crash, even if a replacement joins', async () => {
    const t = await withValues(13_321)
    t.crash(2)
    await t.run(100)
    const sent = spyOnMessages(t, 0)
    t.restart(3)
    await t.run('2s')
    expect(valuesOfLargestBatch(sent)).toBeGreaterThan(20)
  })
})
