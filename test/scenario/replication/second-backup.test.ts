/** A second backup takes over in a split, and hands the partition on. It has never had the values with one backup (replication.md P7). */
import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import { formed, mesh } from '../../support/scenario.ts'

const [KEPT, CHANGED, DELETED] = keysOfOnePartition('sim', 'one', 3) as [string, string, string]
const [UNCOPIED] = keysOfOnePartition('sim', 'none', 1) as [string]
const [COPIED_TWICE] = keysOfOnePartition('sim', 'two', 1) as [string]

type Four = [number, number, number, number]

function start(member: Mesh): void {
  member.cache('none', { ttl: '1h', backups: 0 })
  member.cache<string>('one', { ttl: '1h', backups: 1, merge: (a, b) => `${a.value} and ${b.value}` })
  member.cache('two', { ttl: '1h', backups: 2 })
}

/** The members in the order of their ranks. */
function ranksOf(t: Cluster, partition = 0, seenBy = 0): Four {
  const ids = t.partsOf(seenBy).topology.replicasOf(partition)
  return ids.map(id => t.meshes.findIndex(member => member.id === id)) as Four
}

/** Separates these members from all others, and waits until both sides have a primary. */
function cutOff(t: Cluster, side: readonly number[]): Promise<void> {
  const others = [...t.meshes.keys()].filter(index => !side.includes(index))
  t.cut(side, others)
  return t.run('8s')
}

/** The two members that rank first join on the side of the second backup. */
async function joinBesideSecondBackup(seed: number) {
  const t = await formed(6, { seed, start })
  const leaveAsPrimary = async (): Promise<number> => {
    const index = t.meshes.findIndex(member => member.id === t.partsOf(staying()).topology.primaryOf(0))
    await t.until(mesh(t, index).leave())
    return index
  }
  const staying = (): number => t.meshes.findIndex(({ state }) => state === 'ready')
  const newcomers = [await leaveAsPrimary(), await leaveAsPrimary()] as const
  const [primary, first, second, third] = ranksOf(t, 0, staying())
  const cache = (name: string) => mesh(t, second).cache<string>(name)
  await t.until(cache('none').set(UNCOPIED, 'old'))
  await t.until(cache('one').setMany([KEPT, CHANGED, DELETED].map(key => [key, 'old'])))
  await t.until(cache('two').set(COPIED_TWICE, 'old'))
  await t.run('3s')
  t.cut([primary, first, third], [second, ...newcomers])
  await t.run('8s')
  for (const index of newcomers) t.restart(index)
  await t.run('5s')
  await t.until(Promise.all([cache('one').set(CHANGED, 'new'), cache('one').delete(DELETED)]))
  return { t, cache, primary, first, newcomers }
}

it('a newcomer gets the older values when the split ends', { tags: ['long'] }, async () => {
  const { t, cache } = await joinBesideSecondBackup(9_300)
  t.heal()
  await t.run('15s')
  expect(await t.until(cache('one').getMany([KEPT, CHANGED, DELETED]))).toEqual(['old', 'new', undefined])
})

it('it also gets them if it begins again with the longer log of the other side', { tags: ['long'] }, async () => {
  const { t, cache, primary, first } = await joinBesideSecondBackup(9_302)
  t.crash(primary)
  await t.run('3s')
  for (let value = 0; value < 30; value++) await t.until(mesh(t, first).cache('two').set(COPIED_TWICE, value))
  t.heal()
  await t.run('15s')
  expect(await t.until(cache('one').getMany([KEPT, CHANGED, DELETED]))).toEqual(['old', 'new', undefined])
})

it('an older value without backups does not come with them', { tags: ['long'] }, async () => {
  const { t, cache, newcomers } = await joinBesideSecondBackup(9_301)
  await t.until(cache('none').set(UNCOPIED, 'new'))
  t.crash(newcomers[0])
  await t.run('3s')
  t.heal()
  await t.run('15s')
  expect(await t.until(cache('none').get(UNCOPIED))).toBeUndefined()
})

it('a later delete without backups at the second backup wins, even if the primary begins with a third log', {
  tags: ['long']
}, async () => {
  const t = await formed(6, { seed: 9_303, start })
  const [primary, first, second] = ranksOf(t)
  const cache = (name: string, by: number) => mesh(t, by).cache<string>(name)
  await t.until(cache('two', second).set(COPIED_TWICE, 'old'))
  await t.run('3s')
  await cutOff(t, [primary, first])
  await t.until(cache('none', primary).set(UNCOPIED, 'old'))
  await t.run('1s')
  await t.until(Promise.all([cache('none', second).delete(UNCOPIED), cache('two', second).set(COPIED_TWICE, 'new')]))
  await t.run('1s')
  t.heal()
  await t.run('15s')
  expect(await t.until(cache('none', primary).get(UNCOPIED))).toBeUndefined()
})

it('the primary keeps the older values if the other side has the better log, and has never had them', async () => {
  const t = await formed(6, { seed: 9_310, start })
  const [primary, first, second, third] = ranksOf(t)
  const cache = (name: string) => mesh(t, second).cache<string>(name)
  await t.until(cache('one').setMany([KEPT, CHANGED, DELETED].map(key => [key, 'old'])))
  await t.until(cache('two').set(COPIED_TWICE, 'old'))
  await t.run('3s')
  await cutOff(t, [primary, first])
  await t.until(mesh(t, first).leave())
  await t.until(Promise.all([cache('one').set(CHANGED, 'new'), cache('one').delete(DELETED)]))
  await t.until(cache('two').set(COPIED_TWICE, 'new'))
  await t.run('1s')
  t.pause(third)
  t.heal()
  await t.run('15s')
  expect(await t.until(cache('one').getMany([KEPT, CHANGED, DELETED]))).toEqual(['old', 'new', undefined])
})

it('the primary does not keep a value that the other side has deleted, even if the tombstone has expired', {
  tags: ['long']
}, async () => {
  // In this partition, a second backup of the other side offers its log first.
  const partition = 4
  const [deleted] = keysOfOnePartition('sim', 'one', 1, partition) as [string]
  const [copiedTwice] = keysOfOnePartition('sim', 'two', 1, partition) as [string]
  const t = await formed(6, { seed: 4, start, options: { tombstoneTtl: '20s' } })
  const [primary, first, second, third] = ranksOf(t, partition)
  const cache = (name: string) => mesh(t, second).cache<string>(name)
  await t.until(Promise.all([cache('one').set(deleted, 'old'), cache('two').set(copiedTwice, 'old')]))
  await t.run('3s')
  await cutOff(t, [primary, first])
  await t.until(mesh(t, first).leave())
  await t.until(cache('one').delete(deleted))
  await t.run('30s')
  await t.until(cache('two').set(copiedTwice, 'new'))
  await t.run('1s')
  t.pause(third)
  t.heal()
  await t.run('15s')
  expect(await t.until(cache('one').get(deleted))).toBeUndefined()
})

it('a later value without backups at the primary wins, even if a tombstone of the other side has expired', {
  tags: ['long']
}, async () => {
  const [, deleted] = keysOfOnePartition('sim', 'none', 2) as [string, string]
  const t = await formed(6, { seed: 9_312, start, options: { tombstoneTtl: '20s' } })
  const [primary, first, second] = ranksOf(t)
  const cache = (name: string, by: number) => mesh(t, by).cache<string>(name)
  await t.until(cache('two', second).set(COPIED_TWICE, 'old'))
  await t.run('3s')
  await cutOff(t, [primary, first])
  await t.until(cache('none', second).set(UNCOPIED, 'old'))
  await t.run('1s')
  await t.until(cache('none', primary).set(UNCOPIED, 'new'))
  await t.run('1s')
  await t.until(cache('none', second).delete(deleted))
  await t.run('30s')
  await t.until(cache('two', second).set(COPIED_TWICE, 'new'))
  await t.run('1s')
  t.heal()
  await t.run('15s')
  expect(await t.until(cache('none', primary).get(UNCOPIED))).toBe('new')
})

it('a delete without backups lasts if a member of the other side comes over, and takes the partition', async () => {
  const t = await formed(4, { seed: 9_311, start })
  const [newcomer, primary, mover, loner] = ranksOf(t)
  const cache = (by: number) => mesh(t, by).cache<string>('none')
  await t.until(mesh(t, newcomer).leave())
  await t.until(cache(primary).set(UNCOPIED, 'old'))
  await t.run('3s')
  t.cut([newcomer, primary, mover], [loner])
  await t.run('8s')
  t.restart(newcomer)
  await t.run('5s')
  await t.until(cache(loner).delete(UNCOPIED))
  t.heal()
  t.cut([newcomer, primary], [mover, loner])
  await t.run('15s')
  t.heal()
  await t.run('20s')
  expect(await t.until(cache(loner).get(UNCOPIED))).toBeUndefined()
})

it('a purge that the second backup had in one split costs no value in the next one', async () => {
  const t = await formed(4, { seed: 872, start })
  const [primary, , second, third] = ranksOf(t)
  const cache = (index: number, name: string) => mesh(t, index).cache<string>(name)
  await t.until(cache(second, 'two').set(COPIED_TWICE, 'old'))
  await cutOff(t, [second, third])
  await t.until(cache(second, 'one').set(KEPT, 'new'))
  // The purge gets a position that the common log will not reach.
  for (let i = 0; i < 20; i++) await t.until(cache(second, 'one').set(DELETED, 'new', { tags: ['sale'] }))
  await t.until(cache(second, 'one').invalidateTag('sale'))
  await t.run('2s')
  t.heal()
  await t.run('10s')
  await cutOff(t, [second, third])
  t.heal()
  await t.run('10s')
  expect(await t.until(cache(primary, 'one').get(KEPT))).toBe('new')
})

it('an invalidation that it has applied as first backup costs no value in a later split', async () => {
  const t = await formed(4, { seed: 821, start })
  const [newcomer, primary, backup, third] = ranksOf(t)
  const cache = (name: string) => mesh(t, primary).cache<string>(name)
  await t.until(mesh(t, newcomer).leave())
  await t.until(cache('two').set(COPIED_TWICE, 'old'))
  await t.until(cache('one').set(KEPT, 'old'))
  await t.until(cache('one').set(DELETED, 'old', { tags: ['sale'] }))
  await t.until(cache('one').invalidateTag('sale'))
  // With this read, the primary tells of the purge before the sweep of its backup.
  await t.until(cache('one').get(DELETED))
  await t.run('3s')
  t.restart(newcomer)
  await t.run('5s')
  await cutOff(t, [backup, third])
  t.heal()
  await t.run('10s')
  expect(await t.until(cache('one').getMany([KEPT, DELETED]))).toEqual(['old', undefined])
})

it('its invalidation lasts if a process that has started alone merges its log', async () => {
  const t = await formed(4, { seed: 54, start })
  const [, newcomer, , second] = ranksOf(t)
  const cache = (name: string) => mesh(t, second).cache<string>(name)
  await t.until(mesh(t, newcomer).leave())
  await t.until(cache('two').set(COPIED_TWICE, 'old'))
  await t.until(cache('one').set(DELETED, 'old'))
  await cutOff(t, [second, newcomer])
  for (let i = 0; i < 5; i++) await t.until(cache('one').set(DELETED, 'new', { tags: ['sale'] }))
  await t.until(cache('one').invalidateTag('sale'))
  await t.run('2s')
  t.cut([second], [newcomer])
  t.restart(newcomer)
  await t.run('12s')
  t.heal()
  await cutOff(t, [second, newcomer])
  await t.run('4s')
  t.heal()
  await t.run('10s')
  expect(await t.until(cache('one').get(DELETED))).toBeUndefined()
})

it.each([
  ['it has only heard of losses', false],
  ['it has also cleared another cache ahead of its primary', true]
])('its side loses no value if its log is merged first, and %s', async (_, hasClearedAhead) => {
  const t = await formed(4, { seed: 15, start })
  const [loner, primary, first, second] = ranksOf(t)
  const cache = (name: string) => mesh(t, second).cache<string>(name)
  await t.until(cache('two').set(COPIED_TWICE, 'old'))
  await t.until(cache('one').set(DELETED, 'old'))
  await cutOff(t, [loner])
  await t.until(cache('one').set(KEPT, 'new'))
  await t.until(cache('one').set(DELETED, 'new', { tags: ['sale'] }))
  await t.until(cache('one').invalidateTag('sale'))
  await t.run('3s')
  if (hasClearedAhead) {
    const { store, replicator } = t.partsOf(second)
    const { namespace, key } = store.namesIn(0, 2)[0]!
    replicator.purgeTracker.cleared(0, store.positionOf(namespace, key), store.record(namespace, key)!, false)
  }
  // The loner takes its partition back, and reaches only the second backup at first.
  t.heal()
  t.cut([loner], [primary, first])
  await t.run('3s')
  t.heal()
  await t.run('15s')
  expect(await t.until(cache('one').getMany([KEPT, DELETED]))).toEqual(['new', undefined])
})

it.each([1, 2, 3])(
  'its delete lasts if it begins again with the log of its backup (seed %i)',
  { tags: ['long'] },
  async seed => {
    const t = await formed(5, { seed, start, options: { tombstoneTtl: '20s' } })
    const [primary, first, second] = ranksOf(t)
    const cache = (name: string) => mesh(t, second).cache<string>(name)
    await t.until(cache('none').set(UNCOPIED, 'old'))
    await t.until(cache('two').set(COPIED_TWICE, 'old'))
    await cutOff(t, [primary, first])
    await t.until(cache('none').delete(UNCOPIED))
    await t.until(cache('two').set(COPIED_TWICE, 'new'))
    // The tombstone expires, and no later change tells the backups of that.
    await t.run('25s')
    t.pause(second)
    await t.run('8s')
    t.resume(second)
    await t.run('5s')
    t.heal()
    await t.run('10s')
    expect(await t.until(cache('none').get(UNCOPIED))).toBeUndefined()
  }
)

/** The value is older than all that the caches have purged, and the second backup does not have it. */
async function withOlderValue(seed: number) {
  const t = await formed(4, { seed, start })
  const [primary, , second] = ranksOf(t)
  const cache = (name: string, by = primary) => mesh(t, by).cache<string>(name)
  await t.until(Promise.all([cache('one').set(KEPT, 'old'), cache('two').set(COPIED_TWICE, 'old')]))
  const readAfterHeal = async () => {
    t.heal()
    await t.run('10s')
    return t.until(cache('one').get(KEPT))
  }
  return { t, cache, primary, second, readAfterHeal }
}

it('a cut costs no value that it never had, although more than eight caches were cleared before', async () => {
  const { t, primary, second, readAfterHeal } = await withOlderValue(9_320)
  // From the ninth cache on, purge marks share one version, which applies to all caches.
  for (let i = 0; i < 9; i++) {
    const other = mesh(t, primary).cache(`other${i}`, { ttl: '1h' })
    await t.until(other.set(keysOfOnePartition('sim', `other${i}`, 1)[0] as string, 'old'))
    await t.until(other.clear())
  }
  await t.run('3s')
  await cutOff(t, [second])
  expect(await readAfterHeal()).toBe('old')
})

it('a tag that it invalidates during a cut costs no other value, although some keys were cleared before', async () => {
  const { t, cache, second, readAfterHeal } = await withOlderValue(9_321)
  await t.until(cache('one').set(DELETED, 'old'))
  await t.until(cache('one').clear({ prefix: DELETED }))
  await t.run('3s')
  await cutOff(t, [second])
  await t.until(cache('one', second).set(CHANGED, 'new', { tags: ['sale'] }))
  await t.until(cache('one', second).invalidateTag('sale'))
  await t.run('2s')
  expect(await readAfterHeal()).toBe('old')
})

it('a clear just before a cut costs no other value, although the cleared one had two backups', async () => {
  const t = await formed(4, {
    seed: 9_322,
    start: (member, index) => member.cache('one', { ttl: '1h', backups: index === 0 ? 2 : 1 })
  })
  const [, , second] = ranksOf(t)
  const cache = (by: number) => mesh(t, by).cache<string>('one')
  await t.until(cache(1).set(KEPT, 'old'))
  await t.until(cache(0).set(DELETED, 'old'))
  await t.until(cache(0).clear({ prefix: DELETED }))
  await cutOff(t, [second])
  t.heal()
  await t.run('10s')
  expect(await t.until(cache(1).getMany([KEPT, DELETED]))).toEqual(['old', undefined])
})

it('an older value that an earlier primary brings back does not replace one that it never had', {
  tags: ['long']
}, async () => {
  const t = await formed(5, { seed: 9_323, start })
  const [first, next, backup, second] = ranksOf(t)
  const cache = (name: string, by: number) => mesh(t, by).cache<string>(name)
  await t.until(Promise.all([cache('one', first).set(CHANGED, 'old'), cache('two', first).set(COPIED_TWICE, 'old')]))
  await cutOff(t, [first])
  await t.until(cache('one', next).set(CHANGED, 'new'))
  await t.until(cache('two', next).set(COPIED_TWICE, 'new'))
  await cutOff(t, [next, backup])
  await t.until(cache('two', second).set(COPIED_TWICE, 'newest'))
  t.heal()
  await cutOff(t, [next, backup])
  t.heal()
  await t.run('10s')
  expect(await t.until(cache('one', first).get(CHANGED))).toBe('new')
})
