import { AsyncLocalStorage } from 'node:async_hooks'
import { createStorage, type Storage, type StorageValue } from 'unstorage'
import { afterAll, afterEach, describe, expect, it } from 'vitest'
import { createMesh, type Mesh, type MeshOptions, sharedMesh } from '../../lib/index.ts'
import meshDriver from '../../lib/integrations/unstorage.ts'
import { cluster } from '../../lib/testing.ts'

const mesh = await createMesh({ name: 'unstorage-suite', listen: false, log: false })
afterAll(() => mesh.leave())

const sorted = async (keys: Promise<string[]>) => (await keys).sort()

describe('the contract of a driver', () => {
  const driver = meshDriver({ mesh, name: 'contract' })
  const storage: Storage = createStorage({ driver })
  afterEach(() => storage.clear())

  it('has nothing at first', async () => {
    const found = [await storage.hasItem('a'), await storage.getItem('a'), await storage.getItemRaw('a')]
    expect(found).toEqual([false, null, null])
    expect([await storage.getKeys(), await storage.getItems(['a'])]).toEqual([[], [{ key: 'a', value: null }]])
    expect(await storage.getMeta('a')).toEqual({})
    await storage.removeItem('a')
    await storage.clear()
  })

  it.each([['text'], [0], [false], [{ a: [1] }], [[1, 'b']], [null], ['']])('returns %j as it was set', async value => {
    await storage.setItem('some:item', value)
    expect([await storage.hasItem('some:item'), await storage.getItem('some:item')]).toEqual([true, value])
  })

  it('returns raw items as they were set', async () => {
    const items = { buffer: Buffer.from([0, 255]), bytes: new Uint8Array([1, 2]), map: new Map([['a', new Date(0)]]) }
    for (const [key, value] of Object.entries(items)) await storage.setItemRaw(key, value)
    expect(await storage.getItemRaw('buffer')).toEqual(items.buffer)
    expect(new Uint8Array((await storage.getItemRaw<Uint8Array>('bytes')) ?? [])).toEqual(items.bytes)
    expect(await storage.getItemRaw('map')).toEqual(items.map)
  })

  it('reads and writes many items at once', async () => {
    await storage.setItems<StorageValue>([
      { key: 't/1', value: 'one' },
      { key: 't/2', value: { two: 2 } }
    ])
    expect(await storage.getItems(['t:2', 'none', { key: 't:1?query' }])).toEqual([
      { key: 't:2', value: { two: 2 } },
      { key: 'none', value: null },
      { key: 't:1', value: 'one' }
    ])
  })

  it('lists keys under a base and to a depth', async () => {
    for (const key of ['top', 'a:b', 'a:b:c', 'ab:c']) await storage.setItem(key, 1)
    await storage.setMeta('top', { author: 'me' })
    expect(await sorted(storage.getKeys())).toEqual(['a:b', 'a:b:c', 'ab:c', 'top'])
    expect(await sorted(storage.getKeys('a'))).toEqual(['a:b', 'a:b:c'])
    expect(await sorted(storage.getKeys('', { maxDepth: 0 }))).toEqual(['top'])
    expect(await sorted(storage.getKeys('', { maxDepth: 1 }))).toEqual(['a:b', 'ab:c', 'top'])
    expect(await sorted(storage.getKeys('a', { maxDepth: 1 }))).toEqual(['a:b'])
  })

  it('removes one item, those under a base, and all', async () => {
    for (const key of ['top', 'a:b', 'a:b:c', 'ab:c']) await storage.setItem(key, 1)
    await storage.removeItem('top')
    expect(await sorted(storage.getKeys())).toEqual(['a:b', 'a:b:c', 'ab:c'])
    // `storage.clear('a')` clears only whole mounts.
    await driver.clear?.('a:', {})
    expect(await sorted(storage.getKeys())).toEqual(['ab:c'])
    await storage.clear()
    expect(await storage.getKeys()).toEqual([])
  })

  it('takes ttl in seconds, and tells what is left of it and when the item was written', async () => {
    const before = Date.now()
    await storage.setItem('minute', 1, { ttl: 60 })
    await storage.setItems([{ key: 'hour', value: 1, options: { ttl: 3_600 } }])
    await storage.setItem('ever', 1)
    await storage.setMeta('ever', { author: 'me' })
    const [minute, hour, ever] = await Promise.all(['minute', 'hour', 'ever'].map(key => storage.getMeta(key)))
    expect([Math.round((minute?.ttl ?? 0) / 10), Math.round((hour?.ttl ?? 0) / 600)]).toEqual([6, 6])
    expect(ever).toEqual({ author: 'me', mtime: expect.any(Date) })
    expect(Math.abs((minute?.mtime?.getTime() ?? 0) - before)).toBeLessThan(10_000)
  })

  it('keeps keys of any length apart', async () => {
    const long = 'long '.repeat(5_000)
    await storage.setItem(`${long}1`, 1)
    expect([await storage.getItem(`${long}1`), await storage.getItem(`${long}2`)]).toEqual([1, null])
  })
})

it('shares items between members, and tells watchers in all of them about changes', async () => {
  const t = cluster(3, { seed: 43 })
  await t.run('5s')
  const storageAt = (index: number) =>
    createStorage().mount('pages', meshDriver({ mesh: t.meshes[index] as Mesh, name: 'pages', watch: true }))
  const first = storageAt(0)
  const second = storageAt(1)
  const third = storageAt(2)
  const heard: string[] = []
  for (const storage of [first, third]) await t.until(storage.watch((event, key) => heard.push(`${event} ${key}`)))
  await t.until(first.setItem('pages:home', { title: 'Home' }))
  expect(await t.until(second.getItem('pages:home'))).toEqual({ title: 'Home' })
  await t.run('1s')
  await t.until(second.removeItem('pages:home'))
  expect(await t.until(third.hasItem('pages:home'))).toBe(false)
  await t.run('1s')
  expect(heard).toEqual(['update', 'update', 'remove', 'remove'].map(event => `${event} pages:home`))
  await first.unwatch()
  await t.until(second.setItem('pages:home', 1))
  await t.run('1s')
  expect(heard.length).toBe(5)
})

it('tells watchers about the written items of a list that fails in part', async () => {
  const t = cluster(1, { seed: 44 })
  await t.run('5s')
  const driver = meshDriver({ mesh: t.meshes[0] as Mesh, name: 'pages', watch: true, maxBytes: '8kb' })
  const storage = createStorage({ driver })
  const heard: string[] = []
  await storage.watch((_, key) => heard.push(key))
  const write = (length: number) =>
    t.until(
      storage.setItems(['a', 'large', 'b'].map(key => ({ key, value: 'x'.repeat(key === 'large' ? length : 1) })))
    )
  await expect(write(2_000_000)).rejects.toMatchObject({ code: 'ERR_MESH_VALUE_TOO_LARGE' })
  await expect(write(9_000)).rejects.toMatchObject({ code: 'ERR_MESH_PARTIAL' })
  await t.run('1s')
  expect([heard, await sorted(t.until(storage.getKeys()))]).toEqual([
    ['a', 'b'],
    ['a', 'b']
  ])
})

it('writes a list with more items than calls may be under way', { tags: ['long'] }, async () => {
  const t = cluster(2, { seed: 45 })
  await t.run('5s')
  const [storage] = t.meshes.map(mesh => createStorage({ driver: meshDriver({ mesh, name: 'pages' }) })) as [Storage]
  const items = Array.from({ length: 40_000 }, (_, value) => ({ key: `page:${value}`, value }))
  await t.until(storage.setItems(items))
  expect(await t.until(storage.getItems(items.map(({ key }) => key)))).toEqual(items)
})

it('takes a key that is too long for a message to watchers', async () => {
  const storage = createStorage({ driver: meshDriver({ mesh, name: 'watched', watch: true }) })
  const key = 'x'.repeat(70_000)
  await storage.setItem(key, 'page')
  expect(await storage.getItem(key)).toBe('page')
  await storage.removeItem(key)
})

it('starts a mesh from options with the first call, and leaves it with dispose', async () => {
  const options = { name: 'unstorage-config', listen: false, log: false } as const
  const driver = { driver: 'cachemesh/unstorage', mesh: options, ttl: 60, maxBytes: '1mb' } as const
  const storage = createStorage({ driver: meshDriver({ ...driver, name: 'pages' }) })
  storage.mount('sessions', meshDriver({ ...driver, name: 'sessions' }))
  await Promise.all([storage.setItem('key', 'page'), storage.setItem('sessions:key', 'session')])
  expect([await storage.getItem('key'), await storage.getItem('sessions:key')]).toEqual(['page', 'session'])
  expect((await storage.getMeta('key')).ttl).toBeGreaterThan(50)
  const shared = await sharedMesh(options)
  await storage.unmount('sessions')
  expect(await storage.getItem('key')).toBe('page')
  await storage.dispose()
  await storage.dispose()
  expect(shared.state).toBe('left')
  await expect(storage.getItem('key')).rejects.toMatchObject({ code: 'ERR_MESH_LEFT' })
})

it('does not pass the async context of the request that starts the mesh on to loaders and listeners', async () => {
  const request = new AsyncLocalStorage<string>()
  const options: MeshOptions = { name: 'unstorage-context', listen: false, log: false }
  const storage = createStorage({ driver: meshDriver({ mesh: options, name: 'pages' }) })
  await request.run('first', () => storage.getItem('key'))
  const shared = await sharedMesh(options)
  const rows = shared.cache('rows', { ttl: '1h', load: () => request.getStore() ?? 'no request' })
  const seenByListener = new Promise(resolve => rows.on('load', () => resolve(request.getStore())))
  expect(await request.run('second', () => rows.get('key'))).toBe('no request')
  expect(await seenByListener).toBeUndefined()
  await storage.dispose()
})

it('tries again after a mesh could not start, and never leaves the mesh of the application', async () => {
  const options: MeshOptions = { name: 'unstorage-retry', listen: false, log: false, memory: 'much' as never }
  const storage = createStorage({ driver: meshDriver({ mesh: options, name: 'pages' }) })
  await expect(storage.getItem('key')).rejects.toThrow('memory')
  options.memory = '64mb'
  expect(await storage.getItem('key')).toBeNull()
  await storage.dispose()
  await createStorage({ driver: meshDriver({ mesh, name: 'contract' }) }).dispose()
  expect(mesh.state).toBe('ready')
})

it('says which option is wrong', () => {
  const driverOf = (options?: object) => () => meshDriver(options as never)
  expect(driverOf()).toThrow('Expected mesh of the unstorage driver to be a mesh or the options of one, got undefined')
  expect(driverOf({ mesh: Promise.resolve(mesh), name: 'a' })).toThrow('got [object Promise]')
  expect(driverOf({ mesh })).toThrow('Expected name of')
  expect(driverOf({ mesh, name: 'a', ttl: '1h' })).toThrow('to be seconds above 0, got 1h')
})
