/**
 * A member answers in place of the primary only while writes wait for it (requests.md Q6). In each of these histories,
 * a member has an old value and a partition table that differs from that of the primary. No cache has near copies, and
 * no link is slow for long enough to count as a fault.
 */
import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { spyOnMessages } from '../../support/messages.ts'
import { runUntil, untilTableChanges, withoutMember } from '../../support/moves.ts'
import { mesh, products, withProducts } from '../../support/scenario.ts'

const [A, B, C, MOVER] = [0, 1, 2, 3]
const SLOW_LINK_MS = 100

/** Four members, and a key that has these replicas. Only links carry the changes of the view. */
async function withKey(seed: number, ...replicas: readonly number[]) {
  const t = await withProducts(4, seed, { near: false })
  const [key] = keysHeldBy(t, 1, ...replicas) as [string]
  await t.until(products(t, A).set(key, 'old'))
  // A member is more patient with the others in its first 5 s.
  await t.run('5s')
  t.network.faults.gossipLoss = 1
  return { t, key }
}

function slowDown(t: Cluster, senders: readonly number[], receivers: readonly number[]): void {
  for (const from of senders)
    for (const to of receivers) t.network.slowDown(mesh(t, from).id, mesh(t, to).id, SLOW_LINK_MS)
}

type Removal = (cache: Cache<unknown>, key: string) => Promise<unknown>

const deleteKey: Removal = (cache, key) => cache.delete(key)

/** A follower gets one batch at a time, so the `set` keeps the removal from a follower that does not reply. */
async function setAndRemove(cache: Cache<unknown>, key: string, remove = deleteKey): Promise<void> {
  await cache.set(key, 'old')
  await remove(cache, key)
}

describe('while a member joins', () => {
  it('the previous backup does not answer, although it has not yet learned that it was replaced', async () => {
    const { t, key } = await withKey(13_601, A, MOVER, B)
    await withoutMember(t, MOVER)
    t.restart(MOVER)
    await untilTableChanges(t, MOVER, () => slowDown(t, [A, C, MOVER], [B]))
    await t.run('10ms')
    await t.until(products(t, A).delete(key), '50ms')
    expect(await t.until(products(t, B).get(key))).toBeUndefined()
  })

  it.each<[string, Removal]>([
    ['a delete', deleteKey],
    ['a clear', cache => cache.clear()]
  ])('the next backup does not answer before its primary waits for it, so it cannot miss %s', async (_, remove) => {
    const { t, key } = await withKey(13_602, A, MOVER, B)
    await withoutMember(t, MOVER)
    t.restart(MOVER)
    await untilTableChanges(t, MOVER, () => slowDown(t, [MOVER], [A, B, C]))
    await t.until(setAndRemove(products(t, C), key, remove), '50ms')
    expect(await t.until(products(t, MOVER).get(key))).toBeUndefined()
  })

  it('the next primary does not answer from the copy that it was sent in advance', async () => {
    const { t, key } = await withKey(13_603, MOVER, A, B)
    await withoutMember(t, MOVER)
    t.restart(MOVER)
    const sent = [A, B, C].map(index => spyOnMessages(t, index))
    const isPrepared = (): boolean =>
      sent.every(list => list.some(({ message }) => message.type === 'prepared' && message.isReady))
    await runUntil(t, isPrepared)
    t.pause(MOVER)
    await t.until(setAndRemove(products(t, A), key), '50ms')
    t.pause(A)
    t.resume(MOVER)
    // The read goes to A, and is hedged when its own process has become the primary.
    const read = products(t, MOVER).get(key)
    await t.run('80ms')
    t.resume(A)
    expect(await t.until(read)).toBeUndefined()
  })

  it('the next backup answers for a blocked primary as soon as writes wait for it', async () => {
    const { t, key } = await withKey(13_604, A, MOVER, B)
    await withoutMember(t, MOVER)
    t.restart(MOVER)
    await untilTableChanges(t, MOVER)
    await t.run('50ms')
    t.pause(A)
    expect(await t.until(products(t, C).getEntry(key), '200ms')).toMatchObject({ value: 'old', from: 'backup' })
  })
})

it('while a member leaves, the next backup does not answer before its primary waits for it', async () => {
  const { t, key } = await withKey(13_605, A, MOVER, B)
  void mesh(t, MOVER).leave()
  await untilTableChanges(t, MOVER, () => slowDown(t, [B, C, MOVER], [A]))
  await t.run('10ms')
  expect(await t.until(products(t, B).getEntry(key))).toMatchObject({ from: 'primary' })
})

it('a backup that wakes from a hang does not trust a part that has waited in its socket', async () => {
  const { t, key } = await withKey(13_606, A, B)
  t.pause(B)
  await t.until(setAndRemove(products(t, A), key))
  slowDown(t, [A], [B])
  t.resume(B)
  expect(await t.until(products(t, B).get(key))).toBeUndefined()
})

it('a backup that wakes from a hang does not answer if writes have skipped it as a suspect', async () => {
  const t = await withProducts(4, 14_504, { near: false, backups: 2 })
  const [key] = keysHeldBy(t, 1, A, B) as [string]
  await t.until(products(t, A).set(key, 'old'))
  await t.run('5s')
  t.pause(B)
  await t.until(setAndRemove(products(t, A), key))
  slowDown(t, [A], [B])
  t.resume(B)
  expect(await t.until(products(t, B).get(key))).toBeUndefined()
})
