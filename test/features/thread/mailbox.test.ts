/** The data thread confirms the invalidations of its application (near-cache.md N8). All gossip is lost. */
import { describe, expect, it, vi } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import { NearCacheManager } from '../../../lib/cache/near-cache/near-cache-manager.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { pairWithThread } from '../../support/data-thread.ts'
import { keyOf, mesh, products, times, watch, weighing } from '../../support/scenario.ts'

const APPLICATION = 0
const THREAD = 1
/** Another process, without a thread. */
const OTHER = 2
/** A few round trips. */
const WRITE_MS_MAX = 20

async function startMesh(seed: number): Promise<Cluster> {
  const t = cluster(3, { seed, options: weighing([0, 1, 1]), faults: { gossipLoss: 1 } })
  pairWithThread(t, APPLICATION, THREAD)
  for (const index of [APPLICATION, OTHER]) mesh(t, index).cache('products', { ttl: '1h' })
  await t.run('6s')
  return t
}

/** Returns a key of this primary, of which the application has a copy with the value 'old'. */
async function heldKey(t: Cluster, primary: number): Promise<string> {
  const key = keyOf(t, primary)
  await t.until(products(t, OTHER).set(key, 'old', { tags: ['sale'] }))
  await t.until(products(t, APPLICATION).get(key))
  expect(products(t, APPLICATION).peek(key)).toBe('old')
  return key
}

async function durationMsOf(t: Cluster, call: Promise<unknown>): Promise<number> {
  const beganMs = t.now
  await t.until(call)
  return t.now - beganMs
}

/** No message or timer of the application runs between the end of its block and this read. */
function peekAfterBlock(t: Cluster, key: string): unknown {
  t.resume(APPLICATION)
  return products(t, APPLICATION).peek(key)
}

const CHANGES: [string, (cache: Cache<unknown>, key: string) => Promise<unknown>, unknown][] = [
  ['a set', (cache, key) => cache.set(key, 'new'), 'new'],
  [
    'a set of a large value',
    (cache, key) =>
      cache.set(
        key,
        times(5_000, i => i * 7_919)
      ),
    undefined
  ],
  ['a delete', (cache, key) => cache.delete(key), undefined],
  ['an invalidated tag', cache => cache.invalidateTag('sale'), undefined],
  ['a clear', cache => cache.clear(), undefined]
]

describe.each([
  ['its own thread', THREAD],
  ['another process', OTHER]
])('a blocked application with a copy from %s', (_, primary) => {
  it.each(CHANGES)('does not delay %s, and knows of it in its first read', async (_, change, expected) => {
    const t = await startMesh(1)
    const key = await heldKey(t, primary)
    t.pause(APPLICATION)
    expect(await durationMsOf(t, change(products(t, OTHER), key))).toBeLessThan(WRITE_MS_MAX)
    expect(peekAfterBlock(t, key)).toBe(expected)
  })

  it('gets the value that follows a delete', async () => {
    const t = await startMesh(2)
    const key = await heldKey(t, primary)
    t.pause(APPLICATION)
    await t.until(products(t, OTHER).delete(key))
    await t.until(products(t, OTHER).set(key, 'new'))
    await t.run('10ms')
    expect(peekAfterBlock(t, key)).toBe('new')
  })

  it('does not keep a reply that an invalidation has overtaken', async () => {
    const t = await startMesh(3)
    const key = keyOf(t, primary)
    await t.until(products(t, OTHER).set(key, 'old'))
    const read = products(t, APPLICATION).get(key)
    await t.run(0)
    t.pause(APPLICATION)
    await t.run('10ms')
    await t.until(products(t, OTHER).set(key, 'new'))
    expect(peekAfterBlock(t, key)).toBeUndefined()
    expect(await t.until(read)).toBe('old')
    expect(await t.until(products(t, APPLICATION).get(key))).toBe('new')
  })

  it('declines the changes of a copy that it does not read', async () => {
    const t = await startMesh(4)
    const key = await heldKey(t, primary)
    for (let i = 0; i < 10; i++) {
      await t.until(products(t, OTHER).set(key, i))
      await t.run('10ms')
    }
    // Each of the two reads has paid for one change.
    expect(mesh(t, primary).stats().invalidationsSentTotal).toBe(3)
  })

  it('remains a holder if its next read has overtaken its decline', async () => {
    const t = await startMesh(5)
    const key = await heldKey(t, primary)
    const { outbox } = (mesh(t, APPLICATION) as LocalMember).modules
    const post = outbox.post.bind(outbox)
    const declines: Parameters<typeof post>[] = []
    outbox.post = (...terms) => (terms[2].type === 'declined' ? void declines.push(terms) : post(...terms))
    for (const value of [1, 2, 3]) await t.until(products(t, OTHER).set(key, value))
    await t.run('10ms')
    await t.until(products(t, APPLICATION).get(key))
    expect(declines).toHaveLength(1)
    for (const decline of declines) post(...decline)
    await t.run('10ms')
    await t.until(products(t, OTHER).set(key, 'new'))
    expect(products(t, APPLICATION).peek(key)).toBe('new')
  })
})

describe('the mailbox', () => {
  it('is drained by an application that does not read', async () => {
    const t = await startMesh(6)
    const onInvalidate = vi.fn()
    products(t, APPLICATION).on('invalidate', onInvalidate)
    for (const primary of [THREAD, OTHER]) {
      await t.until(products(t, OTHER).delete(await heldKey(t, primary)))
      await t.run('10ms')
    }
    expect(onInvalidate).toHaveBeenCalledTimes(2)
  })

  it('ends all copies each time that it overflows, and delays no write', { tags: ['long'] }, async () => {
    const t = await startMesh(7)
    const flooded = keyOf(t, THREAD)
    const value = Uint8Array.from({ length: 8_000 }, () => t.random.integer(256))
    for (let block = 0; block < 2; block++) {
      const key = keyOf(t, OTHER)
      for (const each of [flooded, key]) {
        await t.until(products(t, OTHER).set(each, 'old'))
        // After the first flood, the cache has backed off, and keeps only some of the values that it reads.
        for (let i = 0; i < 300; i++) await t.until(products(t, APPLICATION).get(each))
        expect(products(t, APPLICATION).peek(each)).toBe('old')
      }
      t.pause(APPLICATION)
      await t.until(Promise.all(times(600, () => products(t, OTHER).set(flooded, value))))
      expect(await durationMsOf(t, products(t, OTHER).set(key, value))).toBeLessThan(WRITE_MS_MAX)
      expect(peekAfterBlock(t, key)).toBeUndefined()
      await t.run('10ms')
    }
  })

  it('ends all copies if an entry cannot be applied', async () => {
    const t = await startMesh(8)
    const key = await heldKey(t, OTHER)
    t.pause(APPLICATION)
    await t.until(products(t, OTHER).set(key, 'new'))
    vi.spyOn(NearCacheManager.prototype, 'apply').mockImplementationOnce(() => {
      throw new RangeError('Array buffer allocation failed')
    })
    expect(peekAfterBlock(t, key)).toBeUndefined()
  })
})

describe('a thread that', () => {
  it('crashes after its confirmation has left the invalidation in the mailbox', async () => {
    const t = await startMesh(9)
    const key = await heldKey(t, OTHER)
    t.pause(APPLICATION)
    await t.until(products(t, OTHER).set(key, 'new'))
    t.crash(THREAD)
    expect(peekAfterBlock(t, key)).toBe('new')
  })

  it('crashes before its confirmation delays that write by one lease, and no other', async () => {
    const t = await startMesh(10)
    const key = await heldKey(t, OTHER)
    t.pause(THREAD)
    const write = watch(t, products(t, OTHER).set(key, 'new'))
    await t.run('10ms')
    t.crash(THREAD)
    await t.run('1500ms')
    expect(write.state).toBe('pending')
    await t.run('600ms')
    expect(write.state).toBe('fulfilled')
    expect(await t.until(products(t, APPLICATION).get(key))).toBe('new')
    expect(await durationMsOf(t, products(t, OTHER).set(key, 'newer'))).toBeLessThan(WRITE_MS_MAX)
    expect(products(t, APPLICATION).peek(key)).toBe('newer')
  })

  it('leaves delays no write', async () => {
    const t = await startMesh(11)
    const key = await heldKey(t, OTHER)
    const leaving = watch(t, mesh(t, THREAD).leave())
    const calls: Promise<unknown>[] = []
    while (leaving.state === 'pending') {
      calls.push(products(t, OTHER).set(key, t.now), products(t, APPLICATION).get(key))
      await t.run(0.5)
    }
    expect(await durationMsOf(t, Promise.all(calls))).toBeLessThan(WRITE_MS_MAX)
  })

  it('has lost its link to the primary confirms again over the next one', async () => {
    const t = await startMesh(12)
    t.disconnect(THREAD, OTHER)
    await t.run('5s')
    const key = await heldKey(t, OTHER)
    t.pause(APPLICATION)
    expect(await durationMsOf(t, products(t, OTHER).set(key, 'new'))).toBeLessThan(WRITE_MS_MAX)
  })
})
