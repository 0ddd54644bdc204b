/** Void near copies answer again once their primary has compared their versions (near-cache.md N4). */
import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { spyOnMessages } from '../../support/messages.ts'
import { runUntil } from '../../support/moves.ts'
import { keysOf, mesh, products, times, weighing, withProducts } from '../../support/scenario.ts'

const [PRIMARY, WRITER, READER] = [0, 1, 3]
const KEYS = times(600, i => `key-${i}`)
const OTHERS = times(40, i => `other-${i}`)

/** Three members with keys, and a reader that has a copy of each of `KEYS`. */
async function withCopies(seed: number): Promise<Cluster> {
  const t = await withProducts(4, seed, { ttl: '1h' }, { options: weighing([1, 1, 1, 0]) })
  const entries = KEYS.map(key => [key, 'v1'] as const)
  await t.until(products(t, WRITER).setMany(entries, { tags: ['tag'] }))
  await t.until(products(t, READER).getMany(KEYS))
  return t
}

/** What the reader answers without the network, once reads of other keys have renewed its leases. */
async function copiesOf(t: Cluster, keys: readonly string[]): Promise<unknown[]> {
  await t.until(products(t, WRITER).setMany(OTHERS.map(key => [key, 1] as const)))
  await t.until(products(t, READER).getMany(OTHERS))
  return keys.map(key => products(t, READER).peek(key))
}

async function stall(t: Cluster, index: number): Promise<void> {
  t.pause(index)
  await t.run('8s')
  t.resume(index)
}

async function cutOff(t: Cluster): Promise<void> {
  t.cut([READER], [0, 1, 2])
  await t.run('20s')
  t.heal()
}

it.each<[string, (t: Cluster) => unknown]>([
  ['a primary has left', t => t.until(mesh(t, PRIMARY).leave())],
  ['a primary has crashed', t => t.crash(PRIMARY)],
  ['a primary has stalled', t => stall(t, PRIMARY)],
  ['the holder has stalled', t => stall(t, READER)],
  ['the holder was cut off', cutOff],
  ['a link was closed', t => t.disconnect(READER, PRIMARY)]
])('all copies answer again after %s, and no value is fetched', { tags: ['long'] }, async (_, fault) => {
  const t = await withCopies(13_300)
  const sent = spyOnMessages(t, READER)
  await fault(t)
  await t.run('15s')
  const types = new Set(sent.map(({ message }) => message.type))
  expect([types.has('revalidate'), types.has('refill'), types.has('readMany')]).toEqual([true, false, false])
  expect(await copiesOf(t, KEYS)).toEqual(KEYS.map(() => 'v1'))
})

describe('a copy whose holder has missed', () => {
  it.each<[string, (cache: Cache<unknown>, key: string) => Promise<unknown>]>([
    ['a `set`', (cache, key) => cache.set(key, 'v2')],
    ['a `delete`', (cache, key) => cache.delete(key)],
    ['a `touch`, which keeps the version', (cache, key) => cache.touch(key, '2h')],
    ['a `clear`', cache => cache.clear()],
    ['an invalidated tag', cache => cache.invalidateTag('tag')]
  ])('%s is not revalidated', { tags: ['long'] }, async (_, change) => {
    const t = await withCopies(13_301)
    const key = keysOf(t, PRIMARY, 1)[0] as string
    t.cut([READER], [0, 1, 2])
    await t.run('8s')
    await t.until(change(products(t, WRITER), key))
    t.heal()
    await t.run('15s')
    expect(await copiesOf(t, [key])).toEqual([undefined])
  })
})

it('a revalidated copy receives the changes of its new primary', async () => {
  const t = await withCopies(13_302)
  const [changed, deleted, kept] = keysOf(t, PRIMARY, 3) as [string, string, string]
  await t.until(mesh(t, PRIMARY).leave())
  await t.run('1s')
  await t.until(products(t, WRITER).set(changed, 'v2'))
  await t.until(products(t, WRITER).delete(deleted))
  expect(await copiesOf(t, [changed, deleted, kept])).toEqual(['v2', undefined, 'v1'])
})

it('a mesh without faults sends no revalidation', async () => {
  const t = await withCopies(13_303)
  const sent = spyOnMessages(t, READER)
  await t.run('10s')
  expect(sent.filter(({ message }) => message.type === 'revalidate')).toEqual([])
})

it('a copy stays if the reply to its revalidation is overtaken', async () => {
  const t = await withCopies(13_304)
  const sent = spyOnMessages(t, READER)
  t.disconnect(READER, PRIMARY)
  await runUntil(t, () => sent.some(({ message }) => message.type === 'revalidate'))
  // The holder voids all copies, so it cannot tell whether the reply has missed a change.
  ;(mesh(t, READER) as LocalMember).modules.near.dropAll()
  await t.run('15s')
  expect(await copiesOf(t, KEYS)).toEqual(KEYS.map(() => 'v1'))
})
