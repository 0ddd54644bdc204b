/**
 * A member that is cut off alone does not know the values of the others. It goes on, but refuses updates of keys that
 * only others may have (requests.md Q8). Otherwise its new value would win after the split, as the later one.
 */

import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { rankedMembers } from '../../support/copied.ts'
import { runUntil } from '../../support/moves.ts'
import { errorOf, mesh, orOurError, times, withProducts } from '../../support/scenario.ts'

const KEYS = times(40, i => `key-${i}`)

function lists(t: Cluster, index: number) {
  return mesh(t, index).cache<string[]>('products')
}

/** Starts members whose lists all contain `first`, and gives them a minute to be copied. */
async function startWithLists(size: number, seed: number, load?: (key: string) => string[]): Promise<Cluster> {
  const start = (member: Mesh): void => {
    const terms = { ttl: '1h', backups: 1 } as const
    if (load === undefined) member.cache<string[]>('products', terms)
    else member.cache<string[]>('products', { ...terms, load })
    member.counter('hits', { ttl: '5s' })
  }
  const t = cluster(size, { seed, start })
  await t.run('3s')
  await t.until(lists(t, 0).setMany(KEYS.map(key => [key, ['first']] as const)))
  await t.run('60s')
  return t
}

/** Member 4 pauses while the others write `second`. When it wakes up, it can reach none of them. */
async function wakeCutOff(seed: number, load?: (key: string) => string[]): Promise<Cluster> {
  const t = await startWithLists(5, seed, load)
  t.pause(4)
  await t.run('4500ms')
  await t.until(lists(t, 0).setMany(KEYS.map(key => [key, ['first', 'second']] as const)))
  t.cut([4], [0, 1, 2, 3])
  await t.run('500ms')
  t.resume(4)
  return t
}

/** Member 4 updates each list twice a second while it is cut off, and once when the split ends. */
async function updateWhileCutOff(t: Cluster, seconds: number): Promise<void> {
  const updates: Promise<unknown>[] = []
  for (let half = 0; half <= 2 * seconds; half++) {
    if (half === 2 * seconds) t.heal()
    for (const key of KEYS) updates.push(orOurError(lists(t, 4).update(key, now => [...(now ?? []), 'bolt'])))
    await t.run('500ms')
  }
  await t.until(Promise.all(updates))
  await t.run('10s')
}

it.each([1, 3])(
  'a member that is cut off replaces no older list by its updates (seed %i)',
  { tags: ['long'] },
  async seed => {
    const t = await startWithLists(5, seed)
    t.cut([4], [0, 1, 2, 3])
    await updateWhileCutOff(t, 10)
    for (const list of await t.until(lists(t, 0).getMany(KEYS))) expect(list).toContain('first')
  }
)

it.each([1, 3])(
  'a member that wakes up behind a split replaces no list that others wrote meanwhile (seed %i)',
  { tags: ['long'] },
  async seed => {
    const t = await wakeCutOff(seed)
    await updateWhileCutOff(t, 4)
    for (const list of await t.until(lists(t, 0).getMany(KEYS))) expect(list).toContain('second')
  }
)

it('a member that wakes up behind a split loads again, or without a loader returns old values', {
  tags: ['long']
}, async () => {
  const t = await wakeCutOff(1, key => [`${key} of the origin`])
  await t.run('10s')
  expect(await t.until(lists(t, 4).getMany(KEYS))).toEqual(KEYS.map(key => [`${key} of the origin`]))
  const withoutLoader = await wakeCutOff(1)
  await withoutLoader.run('10s')
  const found = await withoutLoader.until(lists(withoutLoader, 4).getMany(KEYS))
  expect(new Set(found.map(list => list?.join()))).toEqual(new Set(['first', undefined]))
})

it('a member that is cut off says how long it refuses an update, and `set` ends the refusal', {
  tags: ['long']
}, async () => {
  const t = await startWithLists(5, 1)
  const holders = rankedMembers(t)
  const key = KEYS.find(key => !holders(key).slice(0, 2).includes(4)) as string
  t.cut([4], [0, 1, 2, 3])
  await t.run('12s')
  const refused = lists(t, 4).update(key, () => ['bolt'])
  const error = await errorOf(t, refused)
  expect(error).toMatchObject({ code: 'ERR_MESH_UNAVAILABLE', retryable: true })
  expect(error.message).toMatch(/or in 5\d s/)
  await t.until(lists(t, 4).set(key, ['nail']))
  expect(await t.until(lists(t, 4).update(key, now => [...(now ?? []), 'bolt']))).toEqual(['nail', 'bolt'])
})

it('a member that is cut off accepts all updates again after a minute', { tags: ['long'] }, async () => {
  const t = await startWithLists(5, 1)
  t.cut([4], [0, 1, 2, 3])
  await t.run('75s')
  for (const key of KEYS) expect(await t.until(lists(t, 4).update(key, now => now ?? ['new']))).toHaveLength(1)
})

/** The keys that member 0 cannot update. */
async function refusedKeys(t: Cluster, keys: readonly string[]): Promise<string[]> {
  const settled = await t.until(Promise.allSettled(keys.map(key => lists(t, 0).update(key, () => ['new']))))
  return keys.filter((_, i) => settled[i]?.status === 'rejected')
}

it('no update is refused after the crash of one member', async () => {
  const t = await startWithLists(3, 1)
  t.crash(2)
  const keys = times(200, i => `new-${i}`)
  expect(await refusedKeys(t, keys)).toEqual([])
})

it('updates are refused if two machines are lost at once, but only for keys that lost both replicas', {
  tags: ['long']
}, async () => {
  const t = await startWithLists(5, 1)
  const holders = rankedMembers(t)
  const keys = times(200, i => `new-${i}`)
  const lost = keys.filter(key => (holders(key)[0] as number) > 2 && (holders(key)[1] as number) > 2)
  expect(lost.length).toBeGreaterThan(5)
  t.losePower(3)
  t.losePower(4)
  await t.run('8s')
  expect(await refusedKeys(t, keys)).toEqual(lost)
  // An `add` is refused no longer than the ttl of its counter.
  const hits = mesh(t, 0).counter('hits', { ttl: '5s' })
  const count = () => Promise.allSettled(keys.map(key => hits.add(key)))
  expect((await t.until(count())).some(({ status }) => status === 'rejected')).toBe(true)
  await t.run('5s')
  expect((await t.until(count())).every(({ status }) => status === 'fulfilled')).toBe(true)
})

it('updates stay refused if a third member is lost later, and the keys of that one are not refused', {
  tags: ['long']
}, async () => {
  const t = await startWithLists(6, 1)
  const holders = rankedMembers(t)
  const keys = times(400, i => `new-${i}`)
  const lost = keys.filter(key => (holders(key)[0] as number) > 3 && (holders(key)[1] as number) > 3)
  expect(lost.length).toBeGreaterThan(5)
  t.cut([4, 5], [0, 1, 2, 3])
  await t.run('20s')
  t.losePower(3)
  await t.run('8s')
  expect(await refusedKeys(t, keys)).toEqual(lost)
})

it.each([5, 20])(
  'updates stay refused if one of two lost members is back too briefly, after %i s',
  { tags: ['long'] },
  async seconds => {
    const t = await startWithLists(6, 1)
    const holders = rankedMembers(t)
    const keys = times(400, i => `new-${i}`).filter(key => holders(key).slice(0, 2).sort().join() === '4,5')
    expect(keys.length).toBeGreaterThan(5)
    t.cut([5], [0, 1, 2, 3, 4])
    await t.run('1s')
    t.losePower(4)
    await t.run(seconds * 1_000)
    t.heal()
    while (mesh(t, 0).members.length < 5) await t.run('20ms')
    await t.run('100ms')
    t.cut([5], [0, 1, 2, 3])
    await t.run('8s')
    expect(await refusedKeys(t, keys)).toEqual(keys)
  }
)

it('two losses that are far apart refuse nothing, although a third member has just come back', {
  tags: ['long']
}, async () => {
  const t = await startWithLists(6, 1)
  async function stall(index: number, seconds: number): Promise<void> {
    t.pause(index)
    await t.run('5s')
    t.resume(index)
    await t.run(seconds * 1_000)
  }
  await stall(5, 15)
  t.losePower(4)
  await t.run('20s')
  await stall(3, 3)
  t.losePower(5)
  await t.run('8s')
  const keys = times(200, i => `new-${i}`)
  expect(await refusedKeys(t, keys)).toEqual([])
})

it('a list survives an update while its primary hangs, and its backup has left without a successor', async () => {
  const t = await startWithLists(3, 1)
  const key = KEYS.find(key => rankedMembers(t)(key).join() === '1,2,0') as string
  t.pause(1)
  await t.until(mesh(t, 2).leave({ timeout: '1s' }))
  await t.run('5s')
  const addBolt = () => lists(t, 0).update(key, now => [...(now ?? []), 'bolt'])
  expect(await errorOf(t, addBolt())).toMatchObject({ code: 'ERR_MESH_UNAVAILABLE', retryable: true })
  t.resume(1)
  await t.run('2s')
  expect(await t.until(addBolt())).toEqual(['first', 'bolt'])
})

it('no update is refused if a machine is lost just after a member has handed its records over', async () => {
  const t = await startWithLists(3, 1)
  await t.until(mesh(t, 2).leave())
  t.losePower(1)
  await t.run('6s')
  const keys = times(200, i => `new-${i}`)
  expect(await refusedKeys(t, keys)).toEqual([])
})

it('no update is refused after two processes were killed, because they cannot come back with a value', async () => {
  const t = await startWithLists(5, 1)
  t.crash(3)
  t.crash(4)
  await t.run('1s')
  const keys = times(200, i => `new-${i}`)
  expect(await refusedKeys(t, keys)).toEqual([])
})

it('no update is refused after two killed processes have got successors at their addresses', async () => {
  const t = await withProducts(5, 1, {}, { newIds: true })
  await t.run('5s')
  t.restart(3)
  t.restart(4)
  await t.run('8s')
  const keys = times(200, i => `new-${i}`)
  expect(await refusedKeys(t, keys)).toEqual([])
})

it('no update is refused after a deploy that kills each process as soon as its successor is ready', async () => {
  const t = await withProducts(6, 1, {}, { newIds: true })
  for (const spare of [4, 5]) t.crash(spare)
  await t.run('5s')
  for (const old of [1, 2, 3]) {
    const next = old === 3 ? 1 : old + 3
    t.restart(next)
    await t.until(new Promise(resolve => mesh(t, next).on('ready', resolve)))
    t.crash(old)
    // A newcomer that still finds a crashed process in the view has never had a link to it, and cannot prove its exit.
    await runUntil(t, () => mesh(t, 0).members.every(({ id }) => id !== mesh(t, old).id))
  }
  await t.run('1s')
  const keys = times(200, i => `new-${i}`)
  expect(await refusedKeys(t, keys)).toEqual([])
})

it('a member reads its own copy if no path leads to the new primary', async () => {
  const t = await startWithLists(4, 1)
  const key = KEYS.find(key => !rankedMembers(t)(key).slice(0, 2).includes(3)) as string
  const primary = rankedMembers(t)(key)[0] as number
  t.cut([3], [0, 1, 2])
  await t.run('12s')
  await t.until(lists(t, 3).set(key, ['only here']))
  t.heal()
  t.cut([3], [primary])
  await t.run('12s')
  expect(await t.until(lists(t, 3).get(key))).toEqual(['only here'])
})

it('a member that paused and is then cut off reads its own keys before its callers give up', {
  tags: ['long']
}, async () => {
  for (const [seed, size] of [
    [1, 3],
    [2, 4],
    [3, 5]
  ] as const) {
    const t = await startWithLists(size, seed)
    const own = KEYS.filter(key => rankedMembers(t)(key)[0] === 0)
    t.pause(0)
    await t.run('2500ms')
    t.cut(
      [0],
      times(size - 1, i => i + 1)
    )
    t.resume(0)
    expect(await t.until(lists(t, 0).getMany(own)), `seed ${seed}`).toEqual(own.map(() => ['first']))
  }
})

it('a process that starts during a split replaces no list of the other side, and begins new ones after it', {
  tags: ['long']
}, async () => {
  const t = await startWithLists(6, 7)
  await t.until(mesh(t, 5).leave())
  await t.run('15s')
  t.cut([0, 1, 2], [3, 4, 5])
  await t.run('8s')
  t.restart(5)
  await t.run('5s')
  const append = (key: string) => lists(t, 5).update(key, now => [...(now ?? []), 'bolt'])
  await t.until(Promise.all(KEYS.map(key => orOurError(append(key)))))
  t.heal()
  await t.run('10s')
  for (const list of await t.until(lists(t, 0).getMany(KEYS))) expect(list).toContain('first')
  expect(await t.until(Promise.all(KEYS.map(key => append(`new ${key}`))))).toEqual(KEYS.map(() => ['bolt']))
})

/** Members 0 and 1 are an application and its thread, or two processes of one machine. */
it.each([
  ['an application and its thread', 0],
  ['two of five data members', 1]
])('%s stall together, and do not overwrite what the others have written', { tags: ['long'] }, async (_, weight) => {
  const t = await withProducts(5, 1, {}, { options: index => ({ weight: index === 0 ? weight : 1 }) })
  await t.until(lists(t, 0).setMany(KEYS.map(key => [key, ['first']] as const)))
  await t.run('2s')
  for (const index of [0, 1]) t.pause(index)
  await t.run('15s')
  await t.until(lists(t, 2).setMany(KEYS.map(key => [key, ['first', 'second']] as const)))
  t.cut([0, 1], [2, 3, 4])
  for (const index of [0, 1]) t.resume(index)
  for (let half = 0; half < 20; half++) {
    for (const key of KEYS) void orOurError(lists(t, 0).update(key, now => [...(now ?? []), 'bolt']))
    await t.run('500ms')
  }
  t.heal()
  await t.run('10s')
  const all = await t.until(lists(t, 2).getMany(KEYS))
  expect(all.map(list => list?.slice(0, 2))).toEqual(KEYS.map(() => ['first', 'second']))
  expect(await t.until(lists(t, 0).update(KEYS[0] as string, () => ['again']))).toEqual(['again'])
})

/** Members 0 and 1 share a machine. It pauses and is cut off, while the others write `second`. */
async function stallMachine(): Promise<Cluster> {
  const t = await withProducts(5, 1)
  await t.until(lists(t, 0).setMany(KEYS.map(key => [key, ['first']] as const)))
  await t.run('2s')
  for (const index of [0, 1]) t.pause(index)
  t.cut([0, 1], [2, 3, 4])
  await t.run('8s')
  await t.until(lists(t, 2).setMany(KEYS.map(key => [key, ['first', 'second']] as const)))
  return t
}

async function expectNoListReplaced(t: Cluster): Promise<void> {
  for (let second = 0; second < 8; second++) {
    for (const index of [0, 1])
      for (const key of KEYS) void orOurError(lists(t, index).update(key, now => [...(now ?? []), 'bolt']))
    await t.run('1s')
  }
  t.heal()
  await t.run('10s')
  const all = await t.until(lists(t, 2).getMany(KEYS))
  expect(all.map(list => list?.slice(0, 2))).toEqual(KEYS.map(() => ['first', 'second']))
}

it('a member that was left behind does not confirm the other one of its machine', { tags: ['long'] }, async () => {
  const t = await stallMachine()
  t.resume(0)
  await t.run('1500ms')
  t.resume(1)
  await expectNoListReplaced(t)
})

it('a member on the smaller side still doubts its records after it has stalled again', { tags: ['long'] }, async () => {
  const t = await stallMachine()
  for (const index of [0, 1]) t.resume(index)
  await t.run('8s')
  t.pause(1)
  await t.run('5s')
  t.resume(1)
  await expectNoListReplaced(t)
})

it('a process that starts on the smaller side after a stall doubts the old records that it gets', {
  tags: ['long']
}, async () => {
  const t = await stallMachine()
  for (const index of [0, 1]) t.resume(index)
  await t.run('6s')
  t.restart(1)
  await t.run('5s')
  await expectNoListReplaced(t)
})

it.each([
  ['the larger side, before the stall ends', 5, 0],
  ['the smaller side, before the stall ends', 4, 0],
  ['the smaller side, before the records are here', 4, 10]
])(
  'stalled members replace nothing that they have missed: on %s',
  { tags: ['long'] },
  async (_, size, splitAfterMs) => {
    const t = await withProducts(size, 1)
    const [stalled, others] =
      size === 5
        ? [[0], [3, 4]]
        : [
            [0, 1],
            [2, 3]
          ]
    const keys = times(200, i => `key-${i}`)
    await t.until(lists(t, 0).setMany(keys.slice(100).map(key => [key, ['first']] as const)))
    await t.run('2s')
    for (const index of stalled) t.pause(index)
    await t.run('8s')
    await t.until(lists(t, 2).setMany(keys.map(key => [key, ['second']] as const)))
    for (const index of stalled) t.resume(index)
    if (splitAfterMs > 0) await t.run(splitAfterMs)
    t.cut(
      times(size - 2, index => index),
      others
    )
    await t.run('6s')
    await t.until(Promise.all(keys.map(key => orOurError(lists(t, 0).update(key, now => [...(now ?? []), 'bolt'])))))
    t.heal()
    await t.run('10s')
    expect((await t.until(lists(t, 2).getMany(keys))).map(list => list?.[0])).toEqual(keys.map(() => 'second'))
  }
)

it('a member trusts its records if the other one is lost more than 10 s after its stall', async () => {
  const t = await startWithLists(2, 1)
  t.pause(0)
  await t.run('8s')
  t.resume(0)
  await t.run('10s')
  t.losePower(1)
  await t.run('5s')
  expect(await refusedKeys(t, KEYS)).toEqual([])
})

it.each(['crash', 'losePower'] as const)('one of two members refuses nothing after a split and a %s', async loss => {
  const t = await startWithLists(2, 1)
  t.cut([0], [1])
  await t.run('12s')
  t.heal()
  while (mesh(t, 0).members.length < 2) await t.run('100ms')
  await t.run('3s')
  t[loss](1)
  await t.run('7s')
  expect(await refusedKeys(t, KEYS)).toEqual([])
})

it.each([1, 2])('one of three members refuses nothing after a stall and a split if only %i stays lost', async lost => {
  const t = await startWithLists(3, 1)
  t.pause(0)
  t.cut([0], [1, 2])
  await t.run('5s')
  t.resume(0)
  await t.run('6s')
  t.losePower(lost)
  t.heal()
  await t.run('10s')
  expect(await refusedKeys(t, KEYS)).toEqual([])
})

/** Member 0 of four pauses, while the machines of members 2 and 3 lose their power. */
async function loseHalfDuringStall(): Promise<Cluster> {
  const t = await withProducts(4, 1, { backups: 3 }, { newIds: true })
  await t.until(lists(t, 0).setMany(KEYS.map(key => [key, ['first']] as const)))
  t.pause(0)
  for (const index of [2, 3]) t.losePower(index)
  await t.run('2s')
  return t
}

it('a member that was on the smaller side long ago refuses nothing after one crash', async () => {
  const t = await loseHalfDuringStall()
  await t.run('7s')
  t.resume(0)
  await t.run('90s')
  t.crash(1)
  await t.run('4s')
  const updates = KEYS.map(key => lists(t, 0).update(`new ${key}`, () => ['new']))
  expect(await t.until(Promise.all(updates))).toEqual(KEYS.map(() => ['new']))
})

it('a member trusts its records if the members that were lost during its stall have been replaced', async () => {
  const t = await loseHalfDuringStall()
  for (const index of [2, 3]) t.restart(index)
  await t.run('7s')
  t.resume(0)
  await t.run('8s')
  const updates = KEYS.map(key => lists(t, 0).update(key, now => [...(now ?? []), 'second']))
  expect(await t.until(Promise.all(updates))).toEqual(KEYS.map(() => ['first', 'second']))
})

it('a member whose machine has slept doubts its records, even if it hears of the loss before its next tick', async () => {
  const t = await withProducts(4, 1, {}, { options: index => ({ host: `host-${index >> 1}`, weight: index % 2 }) })
  await t.until(lists(t, 0).setMany(KEYS.map(key => [key, ['first']] as const)))
  await t.run('1s')
  for (const index of [0, 1]) t.pause(index, { withClocks: true })
  await t.run('5s')
  await t.until(lists(t, 2).setMany(KEYS.map(key => [key, ['first', 'second']] as const)))
  t.cut([0, 1], [2, 3])
  t.jumpClock(0, 5_000)
  t.resume(0)
  await t.run('12s')
  t.jumpClock(1, 17_000)
  t.resume(1)
  await expectNoListReplaced(t)
})

it('one of two members with minMembers refuses nothing once the lost one has been replaced', async () => {
  const t = await withProducts(2, 1, {}, { newIds: true, options: () => ({ minMembers: 2 }) })
  await t.until(lists(t, 0).setMany(KEYS.map(key => [key, ['first']] as const)))
  await t.run('1s')
  t.losePower(1)
  await t.run('8s')
  t.restart(1)
  await t.run('7s')
  expect(await refusedKeys(t, KEYS)).toEqual([])
})

it('a process that starts beside the stalled one of two members doubts the old records', async () => {
  const t = await withProducts(3, 1, {}, { newIds: true })
  t.crash(1)
  await t.run('15s')
  await t.until(lists(t, 0).setMany(KEYS.map(key => [key, ['first']] as const)))
  await t.run('1s')
  t.pause(0)
  t.cut([0, 1], [2])
  await t.run('8s')
  await t.until(lists(t, 2).setMany(KEYS.map(key => [key, ['first', 'second']] as const)))
  t.resume(0)
  await t.run('5s')
  t.restart(1)
  await t.run('8s')
  await expectNoListReplaced(t)
})

it('a soft delete after a stall does not bring back a value that others have replaced', async () => {
  const t = await withProducts(3, 1, { staleWhileRevalidate: '1h' })
  await t.until(lists(t, 0).setMany(KEYS.map(key => [key, ['first']] as const)))
  await t.run('1s')
  t.pause(0)
  t.cut([0], [1, 2])
  await t.run('8s')
  await t.until(lists(t, 1).setMany(KEYS.map(key => [key, ['second']] as const)))
  t.resume(0)
  await t.run('7s')
  await t.until(Promise.all(KEYS.map(key => lists(t, 0).delete(key, { soft: true }))))
  t.heal()
  await t.run('10s')
  expect(await t.until(Promise.all(KEYS.map(key => lists(t, 1).get(key))))).not.toContainEqual(['first'])
})

it('stalled members load again if the others have changed the keys, and were then killed', async () => {
  let row = 'old'
  const t = await startWithLists(4, 1, () => [row])
  for (const index of [0, 1]) t.pause(index)
  await t.run('8s')
  row = 'new'
  await t.until(lists(t, 2).deleteMany(KEYS))
  for (const index of [2, 3]) t.crash(index)
  for (const index of [0, 1]) t.resume(index)
  await t.run('7s')
  expect(await t.until(lists(t, 0).getMany(KEYS))).toEqual(KEYS.map(() => ['new']))
})

it('no member counts as left behind if all have stalled together', { tags: ['long'] }, async () => {
  const t = await withProducts(12, 1)
  await t.run('15s')
  const members = times(12, index => index)
  const ends: boolean[] = []
  for (const index of members)
    t.partsOf(index).membership.certain.on(({ isLeftBehind }) => void ends.push(isLeftBehind))
  for (const index of members) t.pause(index)
  await t.run('30s')
  for (const index of members) t.resume(index)
  await t.run('2s')
  expect(ends).toEqual(members.map(() => false))
})

it('a touch after a stall may prolong an old list, but not shorten it', async () => {
  const t = await wakeCutOff(1)
  await t.run('7s')
  const touchAll = (ttl: '2h' | '30m') => t.until(Promise.all(KEYS.map(key => orOurError(lists(t, 4).touch(key, ttl)))))
  expect(await touchAll('2h')).toContain(true)
  const shortened = await touchAll('30m')
  t.heal()
  await t.run('10s')
  expect(await t.until(lists(t, 0).getMany(KEYS))).toEqual(KEYS.map(() => ['first', 'second']))
  expect(shortened).not.toContain(true)
})
