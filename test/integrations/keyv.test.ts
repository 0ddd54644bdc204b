import keyvTestSuite, { keyvIteratorTests } from '@keyv/test-suite'
import { createCache } from 'cache-manager'
import Keyv6 from 'keyv'
import Keyv, { type KeyvStoreAdapter } from 'keyv5'
import * as vitest from 'vitest'
import { afterAll, describe, expect, it } from 'vitest'
import { createMesh, type Mesh } from '../../lib/index.ts'
import { keyvStore } from '../../lib/integrations/keyv.ts'
import { cluster } from '../../lib/testing.ts'

const mesh = await createMesh({ name: 'keyv-suite', listen: false, log: false })
afterAll(() => mesh.leave())

/** All errors that a Keyv reports. */
function errorsOf(keyv: Keyv): unknown[] {
  const errors: unknown[] = []
  keyv.on('error', error => errors.push(error))
  return errors
}

// The suite exists for Keyv 5 only. Its types name an older Vitest and the installed Keyv 6.
describe('the suite of keyv', () => {
  keyvTestSuite(vitest as never, Keyv as never, () => keyvStore(mesh))
  keyvIteratorTests(vitest as never, Keyv as never, () => keyvStore(mesh))
})

it('has the type that keyv 5 asks for', () => {
  const store: KeyvStoreAdapter = keyvStore(mesh)
  expect(new Keyv(store).store).toBe(store)
})

it('shares values, deletes and clears between members, one namespace at a time', { tags: ['long'] }, async () => {
  const t = cluster(3, { seed: 41 })
  await t.run('5s')
  const [first, second, third] = t.meshes as [Mesh, Mesh, Mesh]
  const keyvAt = (member: Mesh, namespace: string) => new Keyv({ store: keyvStore(member), namespace })
  const keys = Array.from({ length: 30 }, (_, i) => `key ${i}`)
  const entries = keys.map((key, value) => ({ key, value }))
  expect(await t.until(keyvAt(first, 'a').setMany(entries))).toEqual(keys.map(() => true))
  await t.until(keyvAt(first, 'a:b').setMany(entries))

  expect(await t.until(keyvAt(second, 'a').get([...keys, 'none']))).toEqual([...keys.keys(), undefined])
  expect(await t.until(keyvAt(second, 'a').has(['key 7', 'none']))).toEqual([true, false])
  expect(await t.until(keyvAt(second, 'a').delete(['key 7', 'key 8']))).toBe(true)
  expect(await t.until(keyvAt(third, 'a').get('key 7'))).toBeUndefined()

  await t.until(keyvAt(third, 'a').clear())
  expect(await t.until(keyvAt(first, 'a').has(keys))).toEqual(keys.map(() => false))
  expect(await t.until(keyvAt(first, 'a:b').has(keys))).toEqual(keys.map(() => true))
})

describe('keyv 6', () => {
  const keyvOf = (namespace?: string) =>
    new Keyv6({ store: keyvStore(mesh, { name: 'six' }), ...(namespace !== undefined && { namespace }) })

  it('separates namespaces, although it leaves the keys alone', async () => {
    const a = keyvOf('plain-a')
    const b = keyvOf('plain-b')
    const none = keyvOf(undefined)
    await Promise.all([a.set('key', 'a'), b.set('key', 'b'), none.set('key', 'none')])
    expect(await Promise.all([a.get('key'), b.get('key'), none.get('key')])).toEqual(['a', 'b', 'none'])
    await none.clear()
    expect(await Promise.all([a.get('key'), b.get('key'), none.get('key')])).toEqual(['a', 'b', undefined])
    expect(await Array.fromAsync(a.iterator())).toEqual([['key', 'a']])
  })

  it('learns for each key whether it had a value, and keyv 5 whether all had one', async () => {
    const six = keyvOf('deleted')
    const five = new Keyv({ store: keyvStore(mesh), namespace: 'deleted' })
    expect(await Promise.all([six.set('there', 1), five.set('there', 1)])).toEqual([true, true])
    expect(await six.deleteMany(['there', 'missing'])).toEqual([true, false])
    expect(await five.deleteMany(['there', 'missing'])).toBe(false)
  })

  it('passes a TTL on as a duration', async () => {
    const keyv = keyvOf('timed')
    await keyv.set('one', 'value', 3_600_000)
    expect(await keyv.setMany([{ key: 'many', value: 'value', ttl: 3_600_000 }])).toEqual([true])
    for (const key of ['one', 'many']) {
      const entry = await mesh.cache<string, [string, string]>('six').getEntry(['timed', key])
      expect(Math.round(((entry?.expiresAt ?? 0) - Date.now()) / 60_000)).toBe(60)
    }
  })
})

it('takes a TTL in milliseconds, for ever without one, and a TTL that has elapsed as the end of the value', async () => {
  const keyv = new Keyv({ store: keyvStore(mesh, { name: 'lifetimes' }), useKeyPrefix: false })
  const cache = mesh.cache<string, [string, string]>('lifetimes')
  const leftMs = async (key: string) => ((await cache.getEntry(['keyv', key]))?.expiresAt ?? 0) - Date.now()
  await keyv.set('hour', 'value', 3_600_000)
  await keyv.setMany([{ key: 'day', value: 'value', ttl: 86_400_000 }])
  await keyv.set('none', 'value')
  await keyv.set('endless', 'value', Number.POSITIVE_INFINITY)
  expect(Math.round((await leftMs('hour')) / 60_000)).toBe(60)
  expect(Math.round((await leftMs('day')) / 3_600_000)).toBe(24)
  expect([await leftMs('none'), await leftMs('endless')]).toEqual([Number.POSITIVE_INFINITY, Number.POSITIVE_INFINITY])
  expect(await keyv.set('hour', 'value', -1)).toBe(true)
  expect(await keyv.get('hour')).toBeUndefined()
})

it('refuses `false` as a TTL, and does not take it for one that has elapsed', async () => {
  const store = keyvStore(mesh, { name: 'lifetimes' })
  await expect(store.set('key', 'value', false as never)).rejects.toThrow('got false')
})

it('keeps keys of any length, and values that keyv does not serialize', async () => {
  const keyv = new Keyv({ store: keyvStore(mesh), serialize: undefined, deserialize: undefined } as object)
  const one = `${'long '.repeat(5_000)}1`
  const other = `${'long '.repeat(5_000)}2`
  await keyv.set(one, new Map([['a', new Date(0)]]))
  expect([await keyv.get(one), await keyv.get(other)]).toEqual([new Map([['a', new Date(0)]]), undefined])
})

it('turns failed reads into misses and failed writes into false, each with one error event', async () => {
  const own = await createMesh({ name: 'keyv-left', listen: false, log: false })
  const keyv = new Keyv({ store: keyvStore(own) })
  const errors = errorsOf(keyv)
  await keyv.set('key', 'value')
  await keyv.disconnect()
  expect([own.state, await keyv.get('key')]).toEqual(['ready', 'value'])
  await own.leave()
  expect([await keyv.get('key'), await keyv.get(['key', 'b'])]).toEqual([undefined, [undefined, undefined]])
  expect([await keyv.has('key'), await keyv.has(['key', 'b'])]).toEqual([false, [false, false]])
  expect([await keyv.set('key', 1), await keyv.setMany([{ key: 'key', value: 1 }])]).toEqual([false, [false]])
  expect([await keyv.delete('key'), await keyv.delete(['key']), await keyv.clear()]).toEqual([false, false, undefined])
  expect(errors.map(error => (error as { code: string }).code)).toEqual(Array(9).fill('ERR_MESH_LEFT'))
})

it('returns what can be read of many keys while a member does not answer', async () => {
  // The reads fail before the member is declared dead. After that, its keys would only be missing.
  const t = cluster(2, { seed: 42, options: { requestTimeout: '500ms' } })
  await t.run('5s')
  const keyv = new Keyv({ store: keyvStore(t.meshes[0] as Mesh, { backups: 0 }) })
  const errors = errorsOf(keyv)
  const keys = Array.from({ length: 20 }, (_, i) => `key ${i}`)
  await t.until(keyv.setMany(keys.map(key => ({ key, value: key }))))
  t.pause(1)
  const [values, found] = await t.until(Promise.all([keyv.get(keys), keyv.has(keys)]))
  const there = values.filter(value => value !== undefined)
  expect(there.length).toBeGreaterThan(0)
  expect(there.length).toBeLessThan(20)
  expect(found).toEqual(values.map(value => value !== undefined))
  expect(errors.length).toBe(2)
})

it('serves cache-manager, which loads a missing value once', async () => {
  const cache = createCache({ stores: [new Keyv6({ store: keyvStore(mesh), namespace: 'manager' })], ttl: 60_000 })
  let loads = 0
  const load = async () => ({ loads: ++loads })
  expect([await cache.wrap('key', load), await cache.wrap('key', load)]).toEqual([{ loads: 1 }, { loads: 1 }])
  await cache.mset([{ key: 'other', value: 2 }])
  expect(await cache.mget(['key', 'other', 'none'])).toEqual([{ loads: 1 }, 2, undefined])
  await cache.disconnect()
  expect(mesh.state).toBe('ready')
})
