import type { AddressInfo } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { CACHE_MANAGER, Cache, CacheInterceptor, CacheKey, CacheTTL } from '@nestjs/cache-manager'
import {
  ClassSerializerInterceptor,
  Controller,
  type DynamicModule,
  Get,
  HttpException,
  InternalServerErrorException,
  Module,
  NotFoundException,
  Param,
  UseInterceptors
} from '@nestjs/common'
import { NestFactory } from '@nestjs/core'
import { createCache } from 'cache-manager'
import { Exclude } from 'class-transformer'
import { afterAll, describe, expect, it, vi } from 'vitest'
import { createMesh, type Mesh } from '../../lib/index.ts'
import { MESH, MeshCacheManager, MeshModule } from '../../lib/integrations/nest.ts'
import { cluster } from '../../lib/testing.ts'

const HOUR_MS = 3_600_000

const mesh = await createMesh({ name: 'nest test', listen: false })
afterAll(async () => {
  await mesh.leave()
})

describe.each([
  ['cache-manager', () => createCache()],
  ['the mesh', () => new MeshCacheManager(mesh)]
])('the cache of %s', (_, makeCache) => {
  const cache: Cache = makeCache()

  it('wraps a burst of functions that call wrap themselves', async () => {
    const ids = Array.from({ length: 200 }, (_, id) => id)
    const page = (id: number) => cache.wrap(`page ${id}`, () => cache.wrap(`user ${id}`, () => id))
    expect(await Promise.all(ids.map(page))).toEqual(ids)
  })

  it('reads, writes and deletes', async () => {
    expect(await cache.set('a', { price: 7 })).toEqual({ price: 7 })
    expect(await cache.get('a')).toEqual({ price: 7 })
    expect(await cache.del('a')).toBe(true)
    expect(await cache.get('a')).toBeUndefined()
    const list = [
      { key: 'b', value: 1 },
      { key: 'c', value: 2, ttl: HOUR_MS }
    ]
    expect(await cache.mset(list)).toMatchObject(list)
    expect(await cache.mget(['b', 'none', 'c'])).toEqual([1, undefined, 2])
    expect(await cache.mdel(['b', 'c'])).toBe(true)
    await cache.set('d', 1)
    expect(await cache.clear()).toBe(true)
    expect(await cache.mget(['b', 'c', 'd'])).toEqual([undefined, undefined, undefined])
  })

  it('keeps null, and takes undefined for a miss', async () => {
    await cache.set('nothing', null)
    expect(await cache.get('nothing')).toBeNull()
    await cache.set('nothing', undefined)
    expect(await cache.get('nothing')).toBeUndefined()
  })

  it('tells when a value expires, and keeps it for ever without a ttl or with null', async () => {
    await cache.mset([
      { key: 'hour', value: 1, ttl: HOUR_MS },
      { key: 'ever', value: 1 },
      { key: 'null', value: 1, ttl: null }
    ])
    const leftMs = ((await cache.ttl('hour')) as number) - Date.now()
    expect(leftMs).toBeGreaterThan(HOUR_MS / 2)
    expect(leftMs).toBeLessThanOrEqual(HOUR_MS)
    expect([await cache.ttl('ever'), await cache.ttl('null'), await cache.ttl('none')]).toEqual(
      Array(3).fill(undefined)
    )
  })

  it('deletes a key that is written with the ttl 0', async () => {
    const keys = ['by set', 'by mset']
    await cache.mset(keys.map(key => ({ key, value: 'old' })))
    await cache.set('by set', 'new', 0)
    await cache.mset([{ key: 'by mset', value: 'new', ttl: 0 }])
    expect(await cache.mget(keys)).toEqual([undefined, undefined])
  })

  it('calls the function of wrap once for callers at the same time, and not again', async () => {
    const fn = vi.fn(async () => 'tea')
    const values = await Promise.all(Array.from({ length: 100 }, () => cache.wrap('once', fn, HOUR_MS)))
    expect([...values, await cache.wrap('once', fn)]).toEqual(Array(101).fill('tea'))
    expect(fn).toHaveBeenCalledTimes(1)
  })

  it('takes the ttl of wrap as a number, a function or an option, and returns the raw entry', async () => {
    const ttlOf = (value: string): number => value.length * HOUR_MS
    await cache.wrap('by function', () => 'tea', ttlOf)
    const raw = await cache.wrap('by option', () => 'tea', { ttl: ttlOf, raw: true })
    expect(raw?.value).toBe('tea')
    for (const endMs of [await cache.ttl('by function'), raw?.expires])
      expect(Math.ceil(((endMs as number) - Date.now()) / HOUR_MS)).toBe(3)
  })

  it.each([-5, Number.POSITIVE_INFINITY, null])('takes the ttl %s', async ttl => {
    expect(await cache.wrap(`wrapped for ${ttl}`, () => 'tea', ttl)).toBe('tea')
    expect(await cache.set(`set for ${ttl}`, 'tea', ttl)).toBe('tea')
  })

  it('refreshes in the background below refreshThreshold', async () => {
    let calls = 0
    const refreshed = new Promise<object>(resolve => cache.on('refresh', resolve))
    const wrap = (): Promise<number> => cache.wrap('old', () => ++calls, HOUR_MS, 2 * HOUR_MS)
    expect([await wrap(), await wrap()]).toEqual([1, 1])
    expect(await refreshed).toMatchObject({ key: 'old', value: 2 })
    await vi.waitFor(async () => expect(await cache.get('old')).toBe(2))
  })

  it('rejects with the error of the function itself, and calls it again the next time', async () => {
    const error = new NotFoundException('no tea')
    const failing = (): Promise<string> => Promise.reject(error)
    await expect(cache.wrap('failing', failing)).rejects.toBe(error)
    expect(await cache.wrap('failing', () => 'tea')).toBe('tea')
  })

  it('tells listeners about its work', async () => {
    const events: unknown[] = []
    const listener = (data: object): unknown => events.push(data)
    cache.on('set', listener)
    await cache.set('told', 1)
    expect(events.at(-1)).toMatchObject({ key: 'told', value: 1 })
    const count = events.length
    cache.off('set', listener)
    await cache.set('told', 2)
    expect(events.length).toBe(count)
  })

  it('tells listeners the values of mget', async () => {
    const told = new Promise(resolve => cache.on('mget' as 'get', resolve))
    await cache.mget(['none'])
    expect(await told).toEqual({ keys: ['none'], values: [undefined] })
  })

  it('has methods that work on their own', async () => {
    const { set, get } = cache
    await set('alone', 1)
    expect(await get('alone')).toBe(1)
  })
})

describe('values', () => {
  const cache = new MeshCacheManager(mesh)
  class User {
    readonly name = 'Ada'
  }

  it('reach the caller of wrap even if they cannot be cached, with one warning', async () => {
    const warned = warningsOf('nest users')
    const users = new MeshCacheManager(await warned.mesh)
    const user = new User()
    expect(await users.wrap('ada', () => user)).toBe(user)
    expect(warned.texts).toEqual([expect.stringContaining('value is a User')])
  })

  it('of an unknown class stay uncached, replace the old value, and are logged once', async () => {
    const warned = warningsOf('nest unknown class')
    const users = new MeshCacheManager(await warned.mesh)
    await users.mset([
      { key: 'ada', value: 'old' },
      { key: 'bob', value: 'old' }
    ])
    for (let i = 0; i < 20; i++) await users.set('ada', new User())
    await users.mset([{ key: 'bob', value: new User() }])
    expect(await users.mget(['ada', 'bob'])).toEqual([undefined, undefined])
    expect(warned.texts).toEqual([expect.stringContaining('value is a User: add its class to the option `classes`')])
  })

  it('may have keys of any length, like the address of a search', async () => {
    const first = `/search?q=${'x'.repeat(20_000)}a`
    const second = `/search?q=${'x'.repeat(20_000)}b`
    await cache.set(first, 1)
    expect(await cache.mget([first, second])).toEqual([1, undefined])
  })
})

it('gives a function its time, though the mesh does not wait for it', async () => {
  const hasty = await createMesh({ name: 'nest hasty', listen: false })
  const cache = new MeshCacheManager(hasty, { loadTimeout: 1 })
  const fn = vi.fn(async () => {
    await sleep(50)
    return 'tea'
  })
  expect(await Promise.all(Array.from({ length: 100 }, () => cache.wrap('slow', fn)))).toEqual(Array(100).fill('tea'))
  expect(fn).toHaveBeenCalledTimes(1)
  await hasty.leave()
})

describe('an exception', () => {
  it.each([{}, { tags: (tea: unknown) => [(tea as { country: { name: string } }).country.name] }])(
    'like 404 is an answer and no failure, with the options %o',
    async options => {
      const warned = warningsOf('nest answers')
      const member = await warned.mesh
      const cache = new MeshCacheManager(member, options)
      const fail = async () => {
        throw new NotFoundException('no tea')
      }
      await expect(Promise.all([cache.wrap('tea', fail), cache.wrap('tea', fail)])).rejects.toThrow('no tea')
      await cache.set('old', { country: { name: 'China' } }, HOUR_MS)
      const refreshed = new Promise<object>(resolve => cache.on('refresh', resolve))
      expect(await cache.wrap('old', fail, HOUR_MS, 2 * HOUR_MS)).toEqual({ country: { name: 'China' } })
      expect(await refreshed).toMatchObject({ key: 'old', error: new NotFoundException('no tea') })
      expect(await cache.get('tea')).toBeUndefined()
      expect(warned.texts).toEqual([])
      await member.leave()
    }
  )

  it('like 500 is a failure', async () => {
    const warned = warningsOf('nest failures')
    const fail = async () => {
      throw new InternalServerErrorException('no kettle')
    }
    await expect(new MeshCacheManager(await warned.mesh).wrap('tea', fail)).rejects.toThrow('no kettle')
    expect(warned.texts).toEqual([expect.stringContaining('no kettle')])
  })

  it('keeps its status for all callers if the cache has a codec', async () => {
    const t = cluster(2, { seed: 1 })
    await t.run('3s')
    const codec = {
      encode: (value: unknown) => Buffer.from(JSON.stringify(value)),
      decode: (bytes: Uint8Array) => JSON.parse(Buffer.from(bytes).toString())
    }
    const fail = async () => {
      await t.sleep('20ms')
      throw new NotFoundException('no tea')
    }
    const wraps = t.meshes.map(member => new MeshCacheManager(member as Mesh, { codec }).wrap('tea', fail))
    const settled = await t.until(Promise.allSettled(wraps))
    expect(settled.map(result => (result as PromiseRejectedResult).reason.getStatus())).toEqual([404, 404])
  })
})

/** A mesh of one member, and the texts of its warnings. */
function warningsOf(name: string): { mesh: Promise<Mesh>; texts: string[] } {
  const texts: string[] = []
  const ignore = () => {}
  const warn = (_: object, text: string) => void texts.push(text)
  return { mesh: createMesh({ name, listen: false, log: { debug: ignore, info: ignore, error: ignore, warn } }), texts }
}

describe('three members', () => {
  it('call one function for all, and all get its value or its error', async () => {
    const t = cluster(3, { seed: 1 })
    await t.run('3s')
    const caches = t.meshes.map(member => new MeshCacheManager(member as Mesh))
    const load = vi.fn(async () => 'tea')
    const wraps = caches.flatMap(cache => Array.from({ length: 100 }, () => cache.wrap('tea', load)))
    expect(await t.until(Promise.all(wraps))).toEqual(Array(300).fill('tea'))
    expect(load).toHaveBeenCalledTimes(1)

    const fail = vi.fn(async () => {
      await t.sleep('20ms')
      throw new NotFoundException(['no', 'coffee'])
    })
    const settled = await t.until(Promise.allSettled(caches.map(cache => cache.wrap('coffee', fail))))
    const errors = settled.map(result => (result as PromiseRejectedResult).reason)
    expect(fail).toHaveBeenCalledTimes(1)
    for (const error of errors) {
      expect(error).toBeInstanceOf(HttpException)
      expect(error.getStatus()).toBe(404)
      expect(error.getResponse()).toEqual({ message: ['no', 'coffee'], error: 'Not Found', statusCode: 404 })
    }
  })

  async function errorsOfAll(error: Error): Promise<unknown[]> {
    const t = cluster(3, { seed: 1 })
    await t.run('3s')
    const fail = () => t.sleep('20ms').then(() => Promise.reject(error))
    const wraps = t.meshes.map(member => new MeshCacheManager(member as Mesh).wrap('tea', fail))
    const settled = await t.until(Promise.allSettled(wraps))
    return settled.map(result => (result as PromiseRejectedResult).reason)
  }

  it.each([{ httpStatus: 502 }, { httpStatus: 401, httpBody: '{"token":"secret"}' }])(
    'do not take the error of an HTTP client with %o for an answer to their own client',
    async fields => {
      for (const error of await errorsOfAll(Object.assign(new Error('no supplier'), fields))) {
        expect(error).not.toBeInstanceOf(HttpException)
        expect(error).toMatchObject({ message: 'no supplier', ...fields })
      }
    }
  )

  it('get the status of a failure whose message is too long for other callers', async () => {
    const errors = await errorsOfAll(new HttpException('no tea '.repeat(500), 503))
    expect(errors).toMatchObject(Array(3).fill({ status: 503, message: expect.stringContaining('no tea') }))
  })

  it('get only the message of a failure whose body is too long for other callers', async () => {
    const t = cluster(3, { seed: 1 })
    await t.run('3s')
    const fail = async () => {
      await t.sleep('20ms')
      throw new InternalServerErrorException(Array(200).fill('no such coffee'))
    }
    const wraps = t.meshes.map(member => new MeshCacheManager(member as Mesh).wrap('coffee', fail))
    const settled = await t.until(Promise.allSettled(wraps))
    const errors = settled.map(result => (result as PromiseRejectedResult).reason as HttpException)
    expect(errors.map(error => error.getStatus())).toEqual([500, 500, 500])
    expect(errors.map(error => error.getResponse())).toContain('Internal Server Error Exception')
  })
})

describe('a cache whose mesh has left', () => {
  it('misses, rejects writes, and calls the function of wrap once at a time', async () => {
    const gone = await createMesh({ name: 'nest gone', listen: false })
    const cache = new MeshCacheManager(gone)
    await cache.set('tea', 'old')
    await gone.leave()
    const errors: unknown[] = []
    cache.on('get', ({ error }) => errors.push(error))
    const read = [await cache.get('tea'), await cache.mget(['tea']), await cache.ttl('tea')]
    expect(read).toEqual([undefined, [undefined], undefined])
    await expect(cache.set('tea', 'new')).rejects.toMatchObject({ code: 'ERR_MESH_LEFT' })
    await expect(cache.del('tea')).rejects.toMatchObject({ code: 'ERR_MESH_LEFT' })
    const fn = vi.fn(async () => 'fresh')
    expect(await Promise.all([cache.wrap('tea', fn), cache.wrap('tea', fn)])).toEqual(['fresh', 'fresh'])
    expect(fn).toHaveBeenCalledTimes(1)
    expect(errors).toHaveLength(3)
  })
})

describe('MeshModule', () => {
  let calls = 0
  class Shop {
    product(id: string): object {
      calls++
      return { id }
    }
  }
  // These are the decorators `@Get(':id')`, `@Param('id')` and so on, as plain calls.
  const product = Object.getOwnPropertyDescriptor(Shop.prototype, 'product') as PropertyDescriptor
  Get('products/:id')(Shop.prototype, 'product', product)
  Param('id')(Shop.prototype, 'product', 0)
  CacheKey('product')(Shop.prototype, 'product', product)
  CacheTTL(HOUR_MS)(Shop.prototype, 'product', product)
  UseInterceptors(CacheInterceptor)(Shop)
  Controller()(Shop)

  function applicationWith(cacheModule: DynamicModule): new () => object {
    class Application {}
    Module({ imports: [cacheModule], controllers: [Shop] })(Application)
    return Application
  }

  it('serves CacheInterceptor, @CacheKey and @CacheTTL, and leaves the mesh on shutdown', {
    tags: ['long']
  }, async () => {
    const imported = MeshModule.forRoot({ name: 'nest shop', listen: false })
    const app = await NestFactory.create(applicationWith(imported), { logger: false })
    await app.listen(0, '127.0.0.1')
    const { port } = app.getHttpServer().address() as AddressInfo
    const answers: unknown[] = []
    for (let i = 0; i < 2; i++) {
      const response = await fetch(`http://127.0.0.1:${port}/products/7`)
      answers.push([response.headers.get('x-cache'), await response.json()])
      await vi.waitFor(async () => expect(await app.get<Cache>(CACHE_MANAGER).get('product')).toEqual({ id: '7' }))
    }
    expect(answers).toEqual(['MISS', 'HIT'].map(found => [found, { id: '7' }]))
    expect(calls).toBe(1)
    expect(await app.get(Cache).ttl('product')).toBeGreaterThan(Date.now())
    const joined = app.get<Mesh>(MESH)
    expect(joined.state).toBe('ready')
    await app.close()
    expect(joined.state).toBe('left')
  })

  it('caches entities, so that @Exclude() still hides a password', { tags: ['long'] }, async () => {
    class Account {
      readonly name = 'Ada'
      readonly password = 'secret'
    }
    Exclude()(Account.prototype, 'password')
    const find = vi.fn(() => new Account())
    class Accounts {
      ada(): Account {
        return find()
      }
    }
    Get('ada')(
      Accounts.prototype,
      'ada',
      Object.getOwnPropertyDescriptor(Accounts.prototype, 'ada') as PropertyDescriptor
    )
    UseInterceptors(ClassSerializerInterceptor, CacheInterceptor)(Accounts)
    Controller()(Accounts)
    class Application {}
    const imported = MeshModule.forRoot({ name: 'nest accounts', listen: false, classes: { Account } })
    Module({ imports: [imported], controllers: [Accounts] })(Application)
    const app = await NestFactory.create(Application, { logger: false })
    await app.listen(0, '127.0.0.1')
    const { port } = app.getHttpServer().address() as AddressInfo
    for (const found of ['MISS', 'HIT']) {
      const response = await fetch(`http://127.0.0.1:${port}/ada`)
      expect([response.headers.get('x-cache'), await response.json()]).toEqual([found, { name: 'Ada' }])
      await vi.waitFor(async () => expect(await app.get<Cache>(CACHE_MANAGER).get('/ada')).toBeInstanceOf(Account))
    }
    expect(find).toHaveBeenCalledTimes(1)
    await app.close()
  })

  it('takes its options from a factory, and shares one mesh among modules', async () => {
    const options = { name: 'nest factory', listen: false, cache: { ttl: '1h' } } as const
    class Config {}
    Module({ providers: [{ provide: 'CONFIG', useValue: options }], exports: ['CONFIG'] })(Config)
    const useFactory = (config: typeof options): typeof options => config
    const asked = { imports: [Config], inject: ['CONFIG'], useFactory }
    class Application {}
    Module({ imports: [MeshModule.forRootAsync({ ...asked, isGlobal: true }), MeshModule.forRoot(options)] })(
      Application
    )
    const app = await NestFactory.createApplicationContext(Application, { logger: false })
    const cache = app.get<Cache>(CACHE_MANAGER)
    await cache.set('tea', 1)
    expect(await cache.ttl('tea')).toBeGreaterThan(Date.now())
    expect(await app.get<Mesh>(MESH).cache('nest').get('tea')).toBe(1)
    await app.close()
  })

  it('leaves the mesh with the last application of the process', async () => {
    const start = () =>
      NestFactory.createApplicationContext(applicationWith(MeshModule.forRoot({ name: 'nest two', listen: false })), {
        logger: false
      })
    const server = await start()
    const worker = await start()
    const shared = worker.get<Mesh>(MESH)
    await server.close()
    await server.close()
    expect(await worker.get(Cache).set('tea', 1)).toBe(1)
    await worker.close()
    expect(shared.state).toBe('left')
  })

  it('takes the ttl 0 for no expiry, as CacheModule does', async () => {
    const imported = MeshModule.forRoot({ name: 'nest zero', listen: false, cache: { ttl: 0 } })
    const app = await NestFactory.createApplicationContext(applicationWith(imported), {
      abortOnError: false,
      logger: false
    })
    const cache = app.get(Cache)
    await cache.set('tea', 1)
    expect([await cache.get('tea'), await cache.ttl('tea')]).toEqual([1, undefined])
    await app.close()
  })

  it('says what is wrong with its options', () => {
    expect(() => MeshModule.forRootAsync({} as never)).toThrow(/Expected useFactory .* got undefined. Write/)
  })
})

it('mset writes and deletes more keys than calls may be under way', { tags: ['long'] }, async () => {
  const t = cluster(2, { seed: 45 })
  await t.run('5s')
  const [cache] = t.meshes.map(each => new MeshCacheManager(each)) as [MeshCacheManager]
  const keys = Array.from({ length: 40_000 }, (_, i) => `page ${i}`)
  for (const values of [keys, keys.map(() => undefined)]) {
    await t.until(cache.mset(keys.map((key, i) => ({ key, value: values[i] }))))
    expect(await t.until(cache.mget(keys))).toEqual(values)
  }
})

it('wrap shares no function from before its own del, if the mesh cannot carry the result', async () => {
  const t = cluster(2, { seed: 31 })
  const [here, there] = t.meshes.map(member => new MeshCacheManager(member)) as [MeshCacheManager, MeshCacheManager]
  await t.run('10s')
  const entity = (name: string, ms: number) => () =>
    t.sleep(ms).then(() => Object.assign(new (class User {})(), { name }))
  void here.wrap('user', entity('old', 500))
  await t.run(50)
  await t.until(here.del('user'))
  void there.wrap('user', entity('new', 50))
  await t.run(10)
  expect(await t.until(here.wrap('user', entity('new', 50)))).toMatchObject({ name: 'new' })
})

it('gives a refresh the loadTimeout of the cache', async () => {
  const t = cluster(1, { seed: 9750 })
  const cache = new MeshCacheManager(t.meshes[0] as Mesh, { loadTimeout: '5m' })
  const events: object[] = []
  cache.on('refresh', event => events.push(event))
  await t.until(cache.set('report', 'old', HOUR_MS))
  await t.until(cache.wrap('report', () => t.sleep('90s').then(() => 'new'), HOUR_MS, Number.POSITIVE_INFINITY))
  await t.run('100s')
  expect(events).toEqual([{ key: 'report', value: 'new' }])
})
