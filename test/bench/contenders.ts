/**
 * The contenders, each with the code that its users would write. Each has one client object with default options, and
 * one connection to its own server on loopback. Values are Buffers.
 */
import { BentoCache, bentostore } from 'bentocache'
import { memoryDriver } from 'bentocache/drivers/memory'
import { createMesh } from 'cachemesh'
import { Redis } from 'ioredis'
import { LRUCache } from 'lru-cache'
import memjs from 'memjs'
import { defaultCodec } from '../../lib/base/codec/values.ts'
import { EchoClient } from './echo.ts'
import { type Copying, cacheOptions, discoveryOf } from './mesh-options.ts'

/** Each load stores a new key, so the values must expire soon. */
const LOADED_TTL_S = 2
const LOADED_TTL = `${LOADED_TTL_S}s` as const

export interface Contender {
  get(key: string): Promise<unknown>
  /** Returns the value without a promise, if the contender can do that. After undefined, the caller uses `get`. */
  getNow?: ((key: string) => unknown) | undefined
  getMany(keys: readonly string[]): Promise<readonly unknown[]>
  set(key: string, value: unknown): Promise<unknown>
  /** Missing if the contender has no call for many keys. */
  setMany?(keys: readonly string[], value: unknown): Promise<unknown>
  /** Finds no value, so it calls the origin and stores the result. */
  load?(key: string, origin: () => Promise<unknown>): Promise<unknown>
  /** Throws if the calls were not answered in the way that is measured. */
  verify?(): void
  /** Called before each slice, because a near entry expires after two seconds. */
  prepare?(keys: readonly string[]): Promise<void>
  close(): Promise<void>
}

export type ContenderPlan =
  | {
      readonly kind: 'cachemesh'
      readonly name: string
      readonly secret: string
      readonly dataMembers: readonly string[]
      readonly copying: Copying
      readonly cache: string
      /** How values are read from the near cache. If undefined, all reads go to the primary. */
      readonly near?: 'get' | 'peek' | undefined
      readonly bySocketFile?: boolean
    }
  | { readonly kind: 'redis'; readonly at: number | string; readonly autoPipelining: boolean }
  | { readonly kind: 'memcached'; readonly port: number }
  | { readonly kind: 'echo'; readonly ports: readonly number[]; readonly isEncrypted: boolean }
  | { readonly kind: 'own' | 'lru' | 'lruAwaited' | 'lruBytes' | 'bentocache' }

export function contender(plan: ContenderPlan): Promise<Contender> {
  switch (plan.kind) {
    case 'cachemesh':
      return remoteMesh(plan)
    case 'redis':
      return redis(plan.at, plan.autoPipelining)
    case 'memcached':
      return memcached(plan.port)
    case 'echo':
      return echo(plan.ports, plan.isEncrypted)
    case 'own':
      return ownMesh()
    case 'lru':
      return lru()
    case 'lruAwaited':
      return awaitedLru()
    case 'lruBytes':
      return lruBytes()
    case 'bentocache':
      return bentocache()
  }
}

/** A member of weight 0 in a mesh with data members, so each of its reads goes over the network. */
async function remoteMesh(plan: ContenderPlan & { kind: 'cachemesh' }): Promise<Contender> {
  const { name, secret, dataMembers, copying, near, cache: cacheName, bySocketFile } = plan
  const discovery = discoveryOf(dataMembers, bySocketFile)
  const mesh = await createMesh({ name, secret, listen: '127.0.0.1:0', weight: 0, discovery, log: false })
  const cache = mesh.cache<unknown>(cacheName, cacheOptions(copying, near !== undefined))
  await mesh.ready({ members: dataMembers.length + 1, timeout: '20s' })
  let loads = 0
  return {
    getNow: near === 'peek' ? key => cache.peek(key) : undefined,
    async prepare(keys) {
      if (near !== undefined) await Promise.all(keys.map(key => cache.get(key, { from: 'primary' })))
    },
    get: key => cache.get(key),
    getMany: keys => cache.getMany(keys),
    set: (key, value) => cache.set(key, value),
    setMany: (keys, value) => cache.setMany(keys.map(key => [key, value])),
    load(key, origin) {
      loads++
      return cache.getOrSet(key, origin, { ttl: LOADED_TTL })
    },
    verify() {
      if (mesh.stats().readsLoadTotal !== loads) throw new Error('the loader has not answered exactly the missing keys')
      const { readsLocalTotal, readsMissTotal, readsNearTotal } = mesh.stats()
      // By default, a process keeps hot keys near. No key is hot here, because all are read equally often.
      if (readsLocalTotal + readsMissTotal + (near === undefined ? readsNearTotal : 0) > 0)
        throw new Error('some reads were not answered by another process')
      if (near !== undefined && readsNearTotal === 0) throw new Error('the near cache has answered no read')
    },
    close: async () => {
      await mesh.leave()
    }
  }
}

/** `at` is a port of this machine, or the path of a Unix socket. */
async function redis(at: number | string, enableAutoPipelining: boolean): Promise<Contender> {
  const address = typeof at === 'number' ? { port: at, host: '127.0.0.1' } : { path: at }
  const client = new Redis({ ...address, enableAutoPipelining })
  await client.ping()
  return {
    get: key => client.getBuffer(key),
    getMany: keys => client.mgetBuffer([...keys]),
    set: (key, value) => client.set(key, value as Buffer),
    setMany: (keys, value) => client.mset(keys.flatMap(key => [key, value as Buffer])),
    async load(key, origin) {
      if ((await client.getBuffer(key)) !== null) throw new Error('a key that was never set has a value')
      const value = await origin()
      await client.set(key, value as Buffer, 'EX', LOADED_TTL_S)
      return value
    },
    close: async () => client.disconnect()
  }
}

async function memcached(port: number): Promise<Contender> {
  // A busy machine would miss the default deadline of half a second.
  const client = memjs.Client.create(`127.0.0.1:${port}`, { timeout: 10, retries: 0 })
  const get = async (key: string): Promise<unknown> => (await client.get(key)).value
  return {
    get,
    getMany: keys => Promise.all(keys.map(get)),
    set: (key, value) => client.set(key, value as Buffer, {}),
    close: async () => client.close()
  }
}

/** The keys are spread over the servers, as a mesh spreads them over its members. */
async function echo(ports: readonly number[], isEncrypted: boolean): Promise<Contender> {
  const clients = await Promise.all(ports.map(port => EchoClient.open(port, isEncrypted)))
  const clientOf = (key: string): EchoClient => {
    const hash = Math.imul(Number(key.slice(-6)) + 1, 0x9e3779b1) >>> 16
    return clients[hash % clients.length] as EchoClient
  }
  return {
    get: key => clientOf(key).get(key),
    getMany: keys => Promise.all(keys.map(key => clientOf(key).get(key))),
    set: async () => undefined,
    close: async () => {
      for (const client of clients) client.close()
    }
  }
}

/** A single member, which is primary of every key. */
async function ownMesh(): Promise<Contender> {
  const mesh = await createMesh({ name: 'own', listen: false, log: false })
  const cache = mesh.cache<unknown>('bench', { ttl: '1h' })
  return {
    get: key => cache.get(key),
    getMany: keys => cache.getMany(keys),
    set: (key, value) => cache.set(key, value),
    close: async () => {
      await mesh.leave()
    }
  }
}

/** All callers get the same object. */
async function lru(): Promise<Contender> {
  const cache = new LRUCache<string, object>({ max: 100_000 })
  return synchronous(
    key => cache.get(key),
    (key, value) => cache.set(key, value as object)
  )
}

/** The same with a promise, as in caches that may have to ask a server. */
async function awaitedLru(): Promise<Contender> {
  return { ...(await lru()), getNow: undefined }
}

/** Only its memory layer. All callers get the same object, as from lru-cache and from the near cache. */
async function bentocache(): Promise<Contender> {
  const memory = memoryDriver({ maxItems: 100_000, serialize: false })
  const cache = new BentoCache({ default: 'memory', stores: { memory: bentostore().useL1Layer(memory) } })
  const get = (key: string): Promise<unknown> => cache.get({ key })
  return {
    get,
    getMany: keys => Promise.all(keys.map(get)),
    set: (key, value) => cache.set({ key, value, ttl: '1h' }),
    close: () => cache.disconnectAll()
  }
}

/** Stores bytes and decodes them for each caller, as a mesh does. */
async function lruBytes(): Promise<Contender> {
  const cache = new LRUCache<string, Uint8Array>({ max: 100_000 })
  return synchronous(
    key => {
      const bytes = cache.get(key)
      return bytes === undefined ? undefined : defaultCodec.decode(bytes)
    },
    (key, value) => cache.set(key, defaultCodec.encode(value, { cache: 'bench', key }))
  )
}

function synchronous(getNow: (key: string) => unknown, setNow: (key: string, value: unknown) => void): Contender {
  return {
    getNow,
    get: async key => getNow(key),
    getMany: async keys => keys.map(getNow),
    set: async (key, value) => setNow(key, value),
    close: async () => {}
  }
}
