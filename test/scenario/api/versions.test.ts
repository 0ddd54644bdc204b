/** Two versions of a cache side by side, as in a deploy that changes the shape of the values. */
import { describe, expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { Rows } from '../../support/rows.ts'
import { formed, keyOf, mesh, times } from '../../support/scenario.ts'

/** Members with an even index are old processes, and the others new ones. */
const versionOf = (index: number): number => 1 + (index % 2)
const OLD = 0
const NEW = 1

/** The database. Its rows are read at once, and delivered later. */
class Prices {
  readonly rows = new Map<string, number>()
  loadMs = (): number => 1
  #cluster: Cluster | undefined

  within(t: Cluster): void {
    this.#cluster = t
  }

  readonly declare = (member: Mesh, index: number): void => {
    const load = async (key: string): Promise<string> => {
      const price = this.rows.get(key)
      await this.#cluster?.sleep(this.loadMs())
      return shaped(index, price)
    }
    member.cache('products', { ttl: '1h', version: versionOf(index), tags: () => ['price'], load })
  }
}

/** A price in the shape of this member's version. */
const shaped = (index: number, price: number | undefined): string => `v${versionOf(index)}: ${price}`
const products = (t: Cluster, index: number) => mesh(t, index).cache<string>('products')

async function deploying(size: number, seed: number): Promise<{ t: Cluster; prices: Prices }> {
  const prices = new Prices()
  const t = await formed(size, { seed, start: prices.declare })
  prices.within(t)
  return { t, prices }
}

/** Member 0 only holds keys, like `cachemesh join`. Member 1 is the application. */
function withLastingMember(seed: number): Promise<Cluster> {
  return formed(2, { seed, options: index => ({ tombstoneTtl: '10s', weight: 1 - index }) })
}

async function deployed(t: Cluster, version: number) {
  t.restart(1)
  const cache = mesh(t, 1).cache<string>('products', { ttl: '1h', version })
  await t.run('15s')
  return cache
}

describe('with two versions of a cache', () => {
  it('each call that drops or writes a value reaches the other version', async () => {
    const { t, prices } = await deploying(3, 800)
    const cache = products(t, OLD)
    const changes = {
      delete: key => cache.delete(key),
      deleteMany: key => cache.deleteMany([key]),
      invalidate: key => cache.invalidate(key, { rowVersion: 5 }),
      clear: () => cache.clear(),
      prefix: key => cache.clear({ prefix: key }),
      tag: () => cache.invalidateTag('price'),
      set: (key, price) => cache.set(key, shaped(OLD, price)),
      update: (key, price) => cache.update(key, () => shaped(OLD, price))
    } satisfies { [name: string]: (key: string, price: number) => Promise<unknown> }
    for (const [key, change] of Object.entries(changes)) {
      prices.rows.set(key, 30)
      expect(await t.until(products(t, NEW).get(key)), key).toBe('v2: 30')
      prices.rows.set(key, 25)
      await t.until<unknown>(change(key, 25))
      expect(await t.until(products(t, NEW).get(key)), key).toBe('v2: 25')
      expect(await t.until(cache.get(key)), key).toBe('v1: 25')
    }
  })

  it('a delete reaches the old version in a process that has only got its records, so going back is safe', async () => {
    let version = 1
    const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', version })
    const t = await formed(2, { seed: 830, start })
    const deploy = async (next: number): Promise<void> => {
      version = next
      for (const index of t.meshes.keys()) {
        await t.until(mesh(t, index).leave())
        t.restart(index)
        await t.run('5s')
      }
    }
    const keys = times(20, i => `key-${i}`)
    await t.until(products(t, 0).setMany(keys.map(key => [key, 'old'] as const)))
    await deploy(2)
    await t.until(products(t, 0).deleteMany(keys))
    await deploy(1)
    expect(await t.until(products(t, 0).getMany(keys))).toEqual(keys.map(() => undefined))
  })

  it('a member that outlasts many deploys forgets the versions that nobody declares or stores', async () => {
    const t = await withLastingMember(832)
    for (const version of times(12, i => i + 1)) {
      const cache = await deployed(t, version)
      await t.until(cache.set('lamp', 'on', { ttl: version === 1 ? '1h' : '1s' }))
    }
    const { topology, store } = t.partsOf(0)
    // Version 11 is still in use, and version 1 has a value.
    const known = [1, 11, 12].map(version => namespaceOf('products', version))
    expect(topology.versionsOf(known[2] as string)).toEqual(known)
    expect(store.namespaces().filter(namespace => namespace.includes('products'))).toEqual(known)
  })

  it('it also forgets a version that it knew only from a record', async () => {
    const t = await formed(3, { seed: 1622, options: index => ({ tombstoneTtl: '10s', weight: index === 1 ? 0 : 1 }) })
    const old = await deployed(t, 1)
    await t.until(old.set('lamp', 'on', { ttl: '1m' }))
    await deployed(t, 2)
    t.restart(0)
    await t.run('5s')
    const known = () => t.partsOf(0).topology.versionsOf(namespaceOf('products', 2))
    expect(known()).toContain(namespaceOf('products', 1))
    await t.run('1m')
    await deployed(t, 2)
    expect(known()).toEqual([namespaceOf('products', 2)])
  })

  it('a delete reaches a version that was forgotten, and is declared again', async () => {
    const t = await withLastingMember(833)
    for (const version of [1, 2, 3]) await deployed(t, version)
    await t.until((await deployed(t, 1)).set('lamp', 'old'))
    await t.until((await deployed(t, 3)).delete('lamp'))
    expect(await t.until((await deployed(t, 1)).get('lamp'))).toBeUndefined()
  })

  it('a version keeps its maxBytes after its only process has refuted its death', async () => {
    const APP = 5
    const OTHER = 6
    const t = await formed(7, { seed: 834, options: index => ({ tombstoneTtl: '10s', weight: index < APP ? 1 : 0 }) })
    const cache = mesh(t, APP).cache<string>('products', { ttl: '1h', version: 1, maxBytes: '100kb' })
    await t.run('1s')
    t.pause(APP)
    await t.run('3900ms')
    t.resume(APP)
    await t.run('15s')
    expect(mesh(t, APP).stats().deathsRefutedTotal).toBeGreaterThan(0)
    await t.until(mesh(t, OTHER).leave())
    await t.until(cache.setMany(times(1_500, i => [`lamp${i}`, 'x'.repeat(1_000)])))
    expect(times(APP, index => t.partsOf(index).store.bytes).filter(bytes => bytes > 150 * 1024)).toEqual([])
  })

  it('a soft invalidateTag leaves a value of the other version alone if it lacks the tag', async () => {
    const start = (member: Mesh, index: number) =>
      member.cache('products', { ttl: '1h', staleIfError: '1h', version: versionOf(index) })
    const t = await formed(2, { seed: 831, start })
    await t.until(products(t, OLD).set('lamp', 'old', { tags: ['summer'] }))
    await t.until(products(t, NEW).set('lamp', 'new'))
    await t.until(products(t, NEW).invalidateTag('summer', { soft: true }))
    const entries = await t.until(Promise.all([OLD, NEW].map(index => products(t, index).getEntry('lamp'))))
    expect(entries.map(entry => entry?.stale)).toEqual([true, false])
  })

  it('a delete tells whether any version had a value', async () => {
    const { t } = await deploying(2, 801)
    await t.until(products(t, NEW).get('lamp'))
    // The loader may run in the new process, which sends the value to the primary.
    await t.run('1s')
    expect(await t.until(products(t, OLD).delete('lamp'))).toBe(true)
    expect(await t.until(products(t, OLD).delete('lamp'))).toBe(false)
  })

  it('a script that does not declare the cache reads and writes the newest version, and deletes all', async () => {
    const prices = new Prices()
    const start = (member: Mesh, index: number): void => void (index < 2 && prices.declare(member, index))
    const t = await formed(3, { seed: 802, start })
    const script = products(t, 2)
    await t.until(Promise.all([products(t, OLD).get('lamp'), products(t, NEW).get('lamp')]))
    // The loader may run in the new process, which sends the value to the primary.
    await t.run('1s')
    expect(await t.until(script.get('lamp'))).toBe('v2: undefined')
    await t.until(script.set('lamp', 'v2: 99', { ttl: '10m' }))
    expect(await t.until(products(t, NEW).get('lamp'))).toBe('v2: 99')
    await t.until(products(t, OLD).get('lamp'))
    expect(await t.until(script.delete('lamp'))).toBe(true)
    for (const index of [OLD, NEW]) expect(await t.until(products(t, index).has('lamp'))).toBe(false)
  })

  it('a set keeps the other value of a cache without a loader, because it exists nowhere else', async () => {
    const start = (member: Mesh, index: number) => member.cache('carts', { ttl: '1h', version: versionOf(index) })
    const t = await formed(2, { seed: 803, start })
    const [old, young] = times(2, index => mesh(t, index).cache<string>('carts'))
    await t.until(Promise.all([old?.set('ada', 'hat'), young?.set('ada', 'shoes')]))
    expect(await t.until(Promise.all([old?.get('ada'), young?.get('ada')]))).toEqual(['hat', 'shoes'])
    await t.until(old?.delete('ada') as Promise<boolean>)
    expect(await t.until(Promise.all([old?.get('ada'), young?.get('ada')]))).toEqual([undefined, undefined])
  })

  it('1,000 changes leave no old row, while members join and leave', { tags: ['long'] }, async () => {
    const { t, prices } = await deploying(5, 804)
    const dice = t.random.fork('changes')
    prices.loadMs = () => dice.float() * 40
    const wrong: string[] = []
    const check = async (key: string, index: number): Promise<void> => {
      const value = await products(t, index).get(key)
      const expected = shaped(index, prices.rows.get(key))
      if (value !== expected) wrong.push(`${key} at ${index}: ${value} instead of ${expected}`)
    }
    const changeOften = async (key: string): Promise<void> => {
      for (let price = 1; price <= 20; price++) {
        const writer = dice.integer(3)
        // These loads read the row before it changes, and may complete after the change.
        const earlyReads = [OLD, NEW].map(index => products(t, index).get(key))
        await t.sleep(dice.float() * 20)
        prices.rows.set(key, price)
        if (dice.integer(3) === 0) await products(t, writer).set(key, shaped(writer, price))
        else await products(t, writer).delete(key)
        await Promise.all([...earlyReads, check(key, OLD), check(key, NEW)])
      }
    }
    let isDone = false
    const comeAndGo = async (index: number): Promise<void> => {
      while (!isDone) {
        await mesh(t, index).leave()
        t.crash(index)
        await t.sleep(dice.float() * 300)
        t.restart(index)
        await t.sleep(300 + dice.float() * 500)
      }
    }
    const moving = [3, 4].map(comeAndGo)
    await t.until(Promise.all(times(50, i => changeOften(`key-${i}`))), '10m')
    isDone = true
    await t.until(Promise.all(moving))
    expect(wrong).toEqual([])
  })
})

describe('with two versions of a cache with a writer', () => {
  async function withWriter(seed: number, writeBehind: boolean): Promise<{ t: Cluster; origin: Rows }> {
    const origin = new Rows()
    const start = (member: Mesh, index: number): void => {
      const functions = { load: origin.load(), writer: origin.writer(index) }
      member.cache('products', { ttl: '1h', version: versionOf(index), writeBehind, ...functions })
    }
    const t = await formed(2, { seed, start })
    origin.within(t)
    origin.beforeMs = () => 20
    return { t, origin }
  }

  it('a queued write does not land over a later write of the other version', async () => {
    const { t, origin } = await withWriter(811, true)
    const keys = times(10, i => `k${i}`)
    for (const key of keys) {
      await t.until(products(t, OLD).set(key, 'first'))
      await t.until(products(t, NEW).set(key, 'second'))
    }
    await t.run('1s')
    expect(keys.map(key => origin.rows.get(key))).toEqual(keys.map(() => 'second'))
  })

  it('an update is not queued while the other version writes one to the origin', async () => {
    const { t, origin } = await withWriter(812, true)
    const key = keyOf(t, OLD)
    origin.rows.set(key, '')
    const slow = products(t, NEW).update(key, row => `${row}a`)
    await t.run('10ms')
    await t.until(Promise.all([slow, products(t, OLD).update(key, row => `${row}b`)]))
    await t.run('1s')
    expect(origin.rows.get(key)).toBe('ab')
  })

  it('a set is queued after such an update, and does not go through itself', async () => {
    const { t } = await withWriter(813, true)
    const key = keyOf(t, OLD)
    const slow = products(t, NEW).compareAndSet(key, null, 'first')
    await t.run('5ms')
    await t.until(Promise.all([slow, products(t, OLD).set(key, 'second')]))
    expect(mesh(t, OLD).stats().originWritesPending).toBe(1)
  })

  it.each([false, true])('no update is lost, with writeBehind: %s', async writeBehind => {
    const { t, origin } = await withWriter(810, writeBehind)
    origin.rows.set('k', '')
    const append = async (index: number): Promise<void> => {
      for (let i = 0; i < 5; i++) {
        await products(t, index).update('k', row => `${row}x`)
        await t.sleep('7ms')
      }
    }
    await t.until(Promise.all([OLD, NEW].map(append)))
    await t.run('1s')
    expect(origin.rows.get('k')).toHaveLength(10)
  })
})

it.each([1, 2])('with %i data members, old versions give their memory to the present one', async dataMembers => {
  const options = (index: number) => ({ tombstoneTtl: '10s', memory: '570kb', weight: index === 1 ? 0 : 1 }) as const
  // Under the same id, the departure of the old process could also remove the declarations of the new one.
  const t = await formed(dataMembers + 1, { seed: 890, options, newIds: true })
  const entries = times(100, i => [`k${i}`, 'x'.repeat(3_000)] as const)
  for (const version of [1, 2, 3, 4]) {
    const cache = await deployed(t, version)
    await t.until(cache.setMany(entries))
    expect(await t.until(cache.size())).toBe(entries.length)
  }
})
