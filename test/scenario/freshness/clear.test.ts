import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { Key } from '../../../lib/base/codec/keys.ts'
import type { PartialError } from '../../../lib/base/errors.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { keysOfOnePartition } from '../../support/placed.ts'
import {
  errorOf,
  keyOf,
  keysOf,
  mesh,
  primaryOfKey,
  replicasOf,
  times,
  watch,
  weighing,
  withProducts
} from '../../support/scenario.ts'

const products = (t: Cluster, index: number): Cache<unknown, Key> => mesh(t, index).cache<unknown, Key>('products')

async function listKeys(t: Cluster, keys: AsyncIterable<Key>): Promise<Key[]> {
  const all: Key[] = []
  const iterate = async (): Promise<void> => {
    for await (const key of keys) all.push(key)
  }
  await t.until(iterate())
  return all
}

const sorted = (keys: readonly Key[]): string[] => keys.map(key => JSON.stringify(key)).sort()

/** Keys that a wrong comparison of prefixes would confuse. */
const SIMILAR_KEYS: readonly Key[] = [
  'user:1',
  'user:12',
  'user',
  'a["berlin"',
  ['berlin'],
  ['berlin', 1],
  ['berlin', 1, 'x'],
  ['berlin', 12],
  ['berlin2', 1],
  ['berlin,1'],
  [1],
  [12],
  ['1'],
  [true],
  [true, 'x']
]
const PREFIXES: readonly [string | readonly (string | number | boolean)[], readonly Key[]][] = [
  ['user:1', ['user:1', 'user:12']],
  ['user', ['user:1', 'user:12', 'user']],
  ['a[', ['a["berlin"']],
  [['berlin'], [['berlin'], ['berlin', 1], ['berlin', 1, 'x'], ['berlin', 12]]],
  [
    ['berlin', 1],
    [
      ['berlin', 1],
      ['berlin', 1, 'x']
    ]
  ],
  [[1], [[1]]],
  [[true], [[true], [true, 'x']]],
  [['nobody'], []]
]

describe('clear', () => {
  it('drops all values of this cache in all members, and none of another cache', async () => {
    const t = await withProducts(4, 1200)
    await t.until(products(t, 1).setMany(times(100, i => [`k${i}`, i])))
    await t.until(mesh(t, 1).cache('others', { ttl: '1h' }).set('k', 1))
    await t.until(mesh(t, 1).cache('products2', { ttl: '1h' }).set('k', 1))
    await t.until(mesh(t, 1).counter('products', { ttl: '1h' }).add('k'))
    await t.until(products(t, 2).clear())
    expect(await t.until(products(t, 3).getMany(times(100, i => `k${i}`)))).toEqual(times(100, () => undefined))
    // Cleared records are removed in the background.
    await t.run('3s')
    expect(t.meshes.reduce((sum, member) => sum + member.stats().records, 0)).toBe(3 * 2)
    expect(await t.until(mesh(t, 1).counter('products', { ttl: '1h' }).get('k'))).toBe(1)
  })

  it('does not store the result of a running load if its key is cleared', async () => {
    let calls = 0
    const t: Cluster = await withProducts(3, 1202, { load: () => t.sleep('1s').then(() => ++calls) })
    const key = keyOf(t, 0)
    const early = watch(t, products(t, 1).get(key))
    const unaffected = watch(t, products(t, 1).get(['apart', 1]))
    await t.run('100ms')
    await t.until(products(t, 2).clear({ prefix: 'key-' }))
    const late = watch(t, products(t, 2).get(key))
    await t.run('3s')
    expect([early.state, unaffected.state, late.state]).toEqual(['fulfilled', 'fulfilled', 'fulfilled'])
    expect(late.value).toBe(3)
    expect(await t.until(products(t, 0).get(key))).toBe(3)
    expect(await t.until(products(t, 0).get(['apart', 1]))).toBe(unaffected.value)
  })

  it('drops values that get a new version while it is on its way', async () => {
    const t = await withProducts(3, 1)
    const keys = keysOf(t, 1, 40)
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'])))
    const clearing = products(t, 0).clear()
    for (const key of keys) {
      await t.until(products(t, 1).touch(key, '30m'))
      await t.run(0.2)
    }
    await t.until(clearing)
    expect(await listKeys(t, products(t, 0).keys())).toEqual([])
  })

  it('drops such a value at its backup too, before it resolves', async () => {
    for (let seed = 1; seed <= 6; seed++) {
      const t = await withProducts(3, seed)
      const keys = keysOf(t, 0, 40)
      await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'])))
      await t.run('1s')
      void products(t, 1)
        .clear()
        .then(() => t.crash(0))
      for (const key of keys) {
        if (t.isAlive(0)) watch(t, products(t, 0).touch(key, '30m'))
        await t.run(0.3)
      }
      await t.run('3s')
      expect(t.isAlive(0)).toBe(false)
      expect(await listKeys(t, products(t, 1).keys())).toEqual([])
    }
  })

  it('drops such a value if another one of its partition keeps its version', async () => {
    const t = await withProducts(3, 1)
    const [lifted, other] = keysOfOnePartition(mesh(t, 0).name, 'products', 2) as [string, string]
    const primary = primaryOfKey(t, lifted)
    const here = products(t, primary)
    for (let waitMs = 0; waitMs < 5; waitMs += 0.5) {
      await t.until(here.setMany([lifted, other].map(key => [key, 'old'])))
      const clearing = products(t, (primary + 1) % 3).clear()
      await t.run(waitMs)
      await t.until(Promise.all([here.touch(lifted, '30m'), here.touch(other, '2h'), clearing]))
      expect(await t.until(here.get(lifted))).toBeUndefined()
    }
  })

  it('drops such a value if its primary answers only the second round in time', async () => {
    const t = await withProducts(3, 1)
    const key = keyOf(t, 0)
    await t.until(products(t, 1).set(key, 'old'))
    t.pause(0)
    const touch = products(t, 1).touch(key, '30m')
    await t.run('5ms')
    const clearing = products(t, 1).clear({ timeout: '1s' })
    await t.run('700ms')
    t.resume(0)
    await t.until(Promise.all([touch, clearing]))
    expect(await t.until(products(t, 1).get(key))).toBeUndefined()
  })

  it('does not ask members of weight 0', async () => {
    // They hold no records, and two of them may be unable to reach each other.
    const t = await withProducts(3, 1209, {}, { options: weighing([0, 0, 1]) })
    t.pause(0)
    await t.until(products(t, 1).clear(), '50ms')
  })

  it('fails in a member of weight 0 that is cut off from all others, because nobody would hear of it', async () => {
    const t = await withProducts(3, 1219, {}, { options: weighing([0, 1, 1]) })
    t.cut([0], [1, 2])
    await t.run('10s')
    expect(await errorOf(t, products(t, 0).clear())).toMatchObject({ code: 'ERR_MESH_UNAVAILABLE', outcome: undefined })
  })

  it('says that no member has keys, and names no cache for the tags of all caches', async () => {
    const t = await withProducts(1, 1221, {}, { options: weighing([0]) })
    const error = await errorOf(t, mesh(t, 0).invalidateTag('summer'))
    expect(error).toMatchObject({ message: expect.stringContaining('No member with keys'), cache: undefined })
  })

  it('has an unknown outcome if the last data member crashes meanwhile', async () => {
    const t = await withProducts(2, 1220, {}, { options: weighing([0, 1]) })
    const clearing = errorOf(t, products(t, 0).clear())
    t.crash(1)
    expect(await clearing).toMatchObject({ outcome: 'unknown' })
  })

  it('waits for a member whose link is lost', async () => {
    const t = await withProducts(3, 1205)
    const key = keyOf(t, 0)
    await t.until(products(t, 1).set(key, 1))
    t.disconnect(1, 0)
    await t.run('1ms')
    await t.until(products(t, 1).clear(), '4s')
    expect(await t.until(products(t, 2).has(key))).toBe(false)
  })

  it('does not wait for a member that crashes meanwhile, and also asks one that joins', async () => {
    const t = await withProducts(4, 1206)
    await t.until(products(t, 1).set('k', 1))
    t.crash(0)
    await t.until(products(t, 1).clear(), '5s')
    t.restart(0)
    await t.run('30ms')
    await t.until(products(t, 1).clear(), '5s')
    expect(await t.until(products(t, 1).has('k'))).toBe(false)
  })

  it('names the members that have not confirmed', async () => {
    const t = await withProducts(3, 1207)
    const stuck = keyOf(t, 0)
    const well = keyOf(t, 2)
    for (const key of [stuck, well]) await t.until(products(t, 1).set(key, 1))
    t.pause(0)
    const error = (await errorOf(t, products(t, 1).clear({ timeout: '500ms' }))) as PartialError
    expect(error).toMatchObject({ code: 'ERR_MESH_PARTIAL', retryable: true })
    expect([...error.values].sort()).toEqual(['member-1', 'member-2'])
    expect(error.message).toContain("1 of 3 members have not confirmed that cache 'products' is cleared: member-0[1].")
    expect([...error.errors.values()]).toMatchObject([
      { member: 'member-0', code: 'ERR_MESH_TIMEOUT', outcome: 'unknown' }
    ])
    expect(await t.until(products(t, 1).has(well))).toBe(false)
    t.resume(0)
    await t.run('2s')
    await t.until(products(t, 1).clear())
    expect(await t.until(products(t, 2).has(stuck))).toBe(false)
  })

  it('reaches the other side of a split when the split has ended', async () => {
    const t = await withProducts(4, 1208)
    await t.until(products(t, 0).setMany(times(40, i => [`k${i}`, i])))
    t.cut([0, 1], [2, 3])
    await t.run('10s')
    await t.until(products(t, 0).clear())
    expect(await listKeys(t, products(t, 0).keys())).toEqual([])
    t.heal()
    await t.run('10s')
    expect(await listKeys(t, products(t, 3).keys())).toEqual([])
    expect(await listKeys(t, products(t, 0).keys())).toEqual([])
  })
})

describe('the list of `keys`', () => {
  it('has each key with a value once, whichever member is its primary', async () => {
    const t = await withProducts(4, 1220)
    const keys = times(3_000, i => (i % 2 === 0 ? `k${i}` : ['k', i]) as Key)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 1])))
    for (const index of [0, 3]) expect(sorted(await listKeys(t, products(t, index).keys()))).toEqual(sorted(keys))
  })

  it('leaves out keys that are deleted, expired, loaded as null, or in another cache', async () => {
    const t = await withProducts(3, 1221, { load: (key: Key) => (key === 'none' ? null : 1) })
    for (const key of ['gone', 'kept']) await t.until(products(t, 1).set(key, 1))
    await t.until(products(t, 1).set('short', 1, { ttl: '1s' }))
    await t.until(products(t, 1).delete('gone'))
    await t.until(products(t, 1).getMany(['none', 'loaded']))
    await t.until(mesh(t, 1).cache('others', { ttl: '1h' }).set('other', 1))
    await t.until(mesh(t, 1).cache('newer', { ttl: '1h', version: 2 }).set('newer', 1))
    await t.run('1100ms')
    expect((await listKeys(t, products(t, 2).keys())).sort()).toEqual(['kept', 'loaded'])
  })

  it.each(PREFIXES)('has exactly the keys under the prefix %j, and `clear` drops them', async (prefix, matching) => {
    const t = await withProducts(3, 1222)
    await t.until(products(t, 0).setMany(SIMILAR_KEYS.map(key => [key, 1])))
    expect(sorted(await listKeys(t, products(t, 1).keys({ prefix })))).toEqual(sorted(matching))
    await t.until(products(t, 1).clear({ prefix }))
    const remaining = sorted(await listKeys(t, products(t, 0).keys()))
    expect(sorted(SIMILAR_KEYS).filter(key => !remaining.includes(key))).toEqual(sorted(matching))
  })

  it('has all keys even if they need several pages', async () => {
    const t = await withProducts(2, 1223)
    // Long keys of one member fill a page by their bytes, long before it has a thousand of them.
    const all = times(400, i => `${i}`.padEnd(900, '.'))
    const primaries = replicasOf(t, all)
    const keys = all.filter((_, i) => primaries[i] === 0)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 1])))
    const servedBefore = mesh(t, 0).stats().requestsServedTotal
    expect(sorted(await listKeys(t, products(t, 1).keys()))).toEqual(sorted(keys))
    expect(mesh(t, 0).stats().requestsServedTotal - servedBefore).toBeGreaterThan(5)
  })

  it('has each key once while members crash and leave, and all keys of the remaining members', {
    tags: ['long']
  }, async () => {
    const t = await withProducts(5, 1224)
    const keys = times(4_000, i => `k${i}`)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 1])))
    const primaries = replicasOf(t, keys)
    const staying = keys.filter((_, i) => (primaries[i] as number) < 3)
    const returned: Key[] = []
    const iterate = async (): Promise<void> => {
      for await (const key of products(t, 1).keys()) {
        returned.push(key)
        if (returned.length % 500 === 0) await t.sleep('1s')
      }
    }
    const iterating = watch(t, iterate())
    await t.run('1500ms')
    t.crash(3)
    await t.run('1s')
    watch(t, mesh(t, 4).leave())
    await t.run('20s')
    expect(iterating.state).toBe('fulfilled')
    expect(new Set(returned).size).toBe(returned.length)
    const seen = new Set(returned)
    expect(staying.filter(key => !seen.has(key))).toEqual([])
  })

  it('stops when it is aborted, when the loop breaks, or at the timeout of one page', async () => {
    const t = await withProducts(3, 1225)
    await t.until(products(t, 1).setMany(times(50, i => [`k${i}`, i])))
    const reason = new Error('enough')
    for (const list of ['keys', 'entries'] as const) {
      const stop = new AbortController()
      let seen = 0
      const iterate = async (): Promise<void> => {
        for await (const _ of products(t, 1)[list]({ signal: stop.signal })) if (++seen === 1) stop.abort(reason)
      }
      expect([await errorOf(t, iterate()), seen]).toEqual([reason, 1])
    }
    const first = async (): Promise<Key | undefined> => {
      for await (const key of products(t, 1).keys()) return key
      return undefined
    }
    expect(await t.until(first())).toBeDefined()
    t.pause(0)
    const all = async (): Promise<void> => {
      for await (const _ of products(t, 1).keys({ timeout: '300ms' }));
    }
    const beganMs = t.now
    expect((await errorOf(t, all())).code).toBe('ERR_MESH_TIMEOUT')
    expect(t.now - beganMs).toBeLessThan(1_000)
  })
})

it('a clear whose caller crashes halfway reaches the primary from a backup, and both are in sync again', async () => {
  const t = await withProducts(3, 1290, { backups: 1 })
  const { store, meshClock } = t.partsOf(1)
  const [key] = keysHeldBy(t, 1, 0, 1) as [string]
  await t.until(mesh(t, 2).cache<string>('products').set(key, 'v', { backupAcks: 1 }))
  const stamp = meshClock.stamp()
  const namespace = namespaceOf('products', 1)
  store.addRangeTombstone({ kind: 'prefix', namespace, text: '', stamp, atMs: meshClock.now() })
  await t.run('40s')
  expect(await t.until(mesh(t, 2).cache('products').get(key))).toBeUndefined()
  expect(mesh(t, 0).stats().partitionsWithoutBackup).toBe(0)
})

it('members come to rest after a clear, and count no request as overloaded', async () => {
  const t = await withProducts(3, 4_711)
  await t.until(products(t, 0).clear())
  await t.run('10s')
  expect(times(3, index => mesh(t, index).stats().requestsOverloadedTotal)).toEqual([0, 0, 0])
})
