/**
 * This file is compiled against the installed package, and never runs. A line below `@ts-expect-error` must not
 * compile. If it did, that directive would be an error.
 */
import {
  type AckOptions,
  type BackupAcks,
  BackupsError,
  type Cache,
  type Count,
  type Counter,
  createMesh,
  type Duration,
  type Entry,
  type EntryOptions,
  isMeshError,
  type Key,
  type KeyFilter,
  type LeaveResult,
  LoadError,
  type LoadingCache,
  local,
  type Member,
  type Mesh,
  PartialError,
  type ReadyOptions,
  type Rebalanced,
  type SetOptions,
  seeds,
  sharedMesh,
  type Version,
  type WriteBehindOptions,
  type WriterContext
} from 'cachemesh'
import { metricsText } from 'cachemesh/prometheus'
import { cluster } from 'cachemesh/testing'

interface Product {
  id: string
  price: number
}

/** True only for equal types. Assignable types are not enough, because every type is assignable to `unknown`. */
type Equal<A, B> = (<T>() => T extends A ? 1 : 2) extends <T>() => T extends B ? 1 : 2 ? true : false
function same<A, B>(_: Equal<A, B>): void {}

declare const db: {
  product(id: string, o?: { signal: AbortSignal }): Promise<Product>
  save(id: string, product: Product, o?: WriterContext): Promise<void>
  drop(id: string): Promise<void>
}
declare function saveNumber(id: string, n: number | undefined): void
declare function maybe(id: string): Promise<Product | undefined>
declare function row(id: string): Promise<Product | null>

const mesh: Mesh = await createMesh({ name: 'shop', secret: process.env.CACHEMESH_SECRET })
await sharedMesh({
  name: 'shop',
  listen: process.env.LISTEN,
  zone: process.env.ZONE,
  discovery: [seeds(process.env.SEEDS), local()],
  log: console
})

// `get` returns the type that `load` returns.
const products = mesh.cache('products', { ttl: '1h', load: (id: string) => db.product(id) })
same<LoadingCache<Product, string>, typeof products>(true)
same<KeyFilter<string>, typeof products.keyFilter>(true)
const product = await products.get('lamp')
same<Product, typeof product>(true)
const many = await products.getMany(['lamp', 'desk'])
same<Product[], typeof many>(true)
const cached = await products.get('lamp', { load: false })
same<Product | undefined, typeof cached>(true)
const timely = await products.get('lamp', { timeout: '1s' })
same<Product, typeof timely>(true)

// The same type is inferred if `load` also takes its context.
const signalled = mesh.cache('signalled', { ttl: '1h', load: (id: string, { signal }) => db.product(id, { signal }) })
same<LoadingCache<Product, string>, typeof signalled>(true)
const bare = mesh.cache('bare', { ttl: '1h', load: async (id, { signal }) => `${id} ${signal.aborted}` })
const fromBare = await bare.get('lamp')
same<string, typeof fromBare>(true)
const methods = mesh.cache('methods', { ttl: 60_000, load: { at: (id: string) => db.product(id) }.at })
const fromMethods = await methods.get('lamp')
same<Product, typeof fromMethods>(true)

// If `load` may return undefined or null, so may `get`.
const optional = mesh.cache('optional', { ttl: '1h', load: maybe })
const fromOptional = await optional.get('lamp')
same<Product | undefined, typeof fromOptional>(true)
const nullable = mesh.cache('nullable', { ttl: '1h', load: row })
const fromNullable = await nullable.get('lamp')
same<Product | null, typeof fromNullable>(true)
await optional.set('lamp', { id: 'lamp', price: 1 })
// @ts-expect-error undefined is no value
await optional.set('lamp', undefined)

// The annotated parameter of `load` is the type of the key.
const prices = mesh.cache('prices', { ttl: '5m', load: ([tenant, sku]: [string, number]) => tenant.length + sku })
same<LoadingCache<number, [string, number]>, typeof prices>(true)
const price = await prices.get(['acme', 7])
same<number, typeof price>(true)
// @ts-expect-error the parts of a key have an order
await prices.get([7, 'acme'])
// @ts-expect-error a string is not that array
await prices.get('acme')

// `writer` gets a value of the cache, or undefined after a delete. Its parameters need no annotation.
const kept = mesh.cache('kept', {
  ttl: '1h',
  load: (id: string) => db.product(id),
  writer: (id, p, context) => (p === undefined ? db.drop(id) : db.save(id, p, context))
})
same<LoadingCache<Product, string>, typeof kept>(true)
const behind: WriteBehindOptions = { delay: '1s', maxPending: 1_000 }
const typed = mesh.cache<Product>('typed', {
  ttl: '1h',
  writer: (id, p) => (p === undefined ? db.drop(id) : db.save(id, p)),
  writeBehind: behind
})
same<Cache<Product, string>, typeof typed>(true)
const inferred = mesh.cache('inferred', {
  ttl: '1h',
  writer: (id: string, p: Product | undefined) => (p === undefined ? db.drop(id) : db.save(id, p)),
  writeBehind: true
})
same<Cache<Product, string>, typeof inferred>(true)
const counted = mesh.cache('counted', {
  ttl: '5m',
  load: ([tenant, sku]: [string, number]) => tenant.length + sku,
  writer: ([tenant, sku], n) => console.log(tenant.length, sku.toFixed(), n?.toFixed())
})
same<LoadingCache<number, [string, number]>, typeof counted>(true)
// `writer` may return the result of its query. A query builder has only a `then`.
declare function query<Result>(...args: unknown[]): PromiseLike<Result>
mesh.cache<Product>('queried', { ttl: '1h', writer: async (id, p) => query<{ rowCount: number }>(id, p) })
const built = mesh.cache('built', { ttl: '1h', load: (id: string) => query<Product>(id) })
same<LoadingCache<Product, string>, typeof built>(true)
// @ts-expect-error `writer` must accept the values of the cache
mesh.cache('other', { ttl: '1h', load: (id: string) => db.product(id), writer: saveNumber })

// Without a loader a value may be missing.
const sessions = mesh.cache<{ user: string }>('sessions', { ttl: '30m' })
same<Cache<{ user: string }, string>, typeof sessions>(true)
const session = await sessions.get('abc')
same<{ user: string } | undefined, typeof session>(true)
const version = await sessions.set('abc', { user: 'ann' }, { ttl: '1h' })
same<Version, typeof version>(true)
const deleted = await sessions.delete('abc')
same<boolean, typeof deleted>(true)
const entry = await sessions.getEntry('abc')
same<Entry<{ user: string }> | undefined, typeof entry>(true)
const swapped = await sessions.compareAndSet('abc', entry?.version ?? null, { user: 'bob' })
same<Version | false, typeof swapped>(true)
const updated = await sessions.update('abc', now => (now === undefined ? undefined : { user: `${now.user}!` }))
same<{ user: string } | undefined, typeof updated>(true)
await sessions.setMany([
  ['abc', { user: 'ann' }],
  ['def', { user: 'bob' }, { ttl: '1m' }]
])
await sessions.setMany(new Map([['abc', { user: 'ann' }]]), { ttl: 'forever' })
const touched = await sessions.touch('abc', 'forever')
same<boolean, typeof touched>(true)
const deletedEach = await sessions.deleteMany(['abc', 'def'])
same<boolean[], typeof deletedEach>(true)
for await (const key of sessions.keys({ prefix: 'a' })) same<string, typeof key>(true)
await sessions.clear({ prefix: ['a', 1, true] })
// @ts-expect-error an undefined prefix must not clear the whole cache
await sessions.clear({ prefix: undefined })
// @ts-expect-error a string is no version
await sessions.compareAndSet('abc', '1', { user: 'ann' })
// @ts-expect-error `touch` takes the TTL itself, not an object
await sessions.touch('abc', { ttl: '1m' })
// A cache with a loader also has `getEntry`. The value of an entry is never undefined.
const loadedEntry = await optional.getEntry('lamp')
same<Entry<Product> | undefined, typeof loadedEntry>(true)

// Counters and cached functions.
const hits: Counter<[string, number]> = mesh.counter<[string, number]>('hits', { ttl: '1m' })
const count = await hits.add(['ann', 7], 2, { timeout: '1s' })
same<Count, typeof count>(true)
const sum = await hits.get(['ann', 7])
same<number, typeof sum>(true)
await mesh.counter('by route', { ttl: '1m' }).add(['login', '203.0.113.7'])
// @ts-expect-error a counter needs a TTL
mesh.counter('hits', {})
const priceOf = mesh.cached('priceOf', async (sku: string, pieces: number) => sku.length * pieces, { ttl: '5m' })
const ofLamp = await priceOf('lamp', 3)
same<number, typeof ofLamp>(true)
same<LoadingCache<number, [sku: string, pieces: number]>, typeof priceOf.cache>(true)
// @ts-expect-error the arguments are those of the function
await priceOf(3, 'lamp')
// @ts-expect-error a Date cannot be part of a key
mesh.cached('dated', (at: Date) => at.getTime(), { ttl: '1m' })
const search = mesh.cached('search', async (query: { text: string }, _signal?: AbortSignal) => [query.text], {
  ttl: '1m',
  key: query => query.text,
  tags: (titles, key) => [...titles, key]
})
const titles = await search({ text: 'lamp' }, AbortSignal.timeout(100))
same<string[], typeof titles>(true)
same<Cache<string[], string>, typeof search.cache>(true)
// @ts-expect-error the arguments are those of the function, not the key
await search('lamp')

const made = await sessions.getOrSet('abc', () => ({ user: 'ann' }), { ttl: '5m' })
same<{ user: string }, typeof made>(true)
const madeOrNot = await sessions.getOrSet('abc', async (): Promise<{ user: string } | undefined> => undefined)
same<{ user: string } | undefined, typeof madeOrNot>(true)
const annotated: Cache<number, readonly [string, boolean]> = mesh.cache<number, readonly [string, boolean]>('elsewhere')
await annotated.get(['a', true])

// A function over any loading cache keeps both types.
async function read<R, K extends Key>(cache: LoadingCache<R, K>, key: K): Promise<R> {
  return cache.get(key)
}
same<Product, Awaited<ReturnType<typeof read<Product, string>>>>(true)

// Backups, acknowledgements and merges.
const copied = mesh.cache('copied', {
  ttl: '1h',
  backups: 2,
  backupAcks: process.env.ACKS === undefined ? undefined : 'quorum',
  load: (id: string) => db.product(id),
  merge: (a, b) => (a.value.price < b.value.price ? a.value : b.value)
})
same<LoadingCache<Product, string>, typeof copied>(true)
const carts = mesh.cache<string[]>('carts', { ttl: '1d', merge: (a, b) => [...a.value, ...b.value] })
mesh.cache<string[]>('latest', { ttl: '1d', backups: 0, backupAcks: 'all', merge: 'latest' })
// @ts-expect-error `merge` returns a value of the cache
mesh.cache<string[]>('counted', { ttl: '1d', merge: (a, b) => a.value.length + b.value.length })
// @ts-expect-error `backupAcks` has no such value
mesh.cache('worded', { ttl: '1d', backupAcks: 'most' })
await carts.set('abc', ['lamp'], { backupAcks: 1, ttl: '1h' })
await carts.setMany([['abc', [], { backupAcks: 'all' }]], { backupAcks: 'quorum' })
await carts.touch('abc', '1h', { backupAcks: 'all' })
await hits.add(['ann', 7], 1, { backupAcks: 1 })
const held = await carts.waitForBackups({ backupAcks: 1, timeout: '1s' })
same<number, typeof held.acked>(true)
await hits.waitForBackups()
await copied.waitForBackups()
const acks: BackupAcks = 'quorum'
const ack: AckOptions = { backupAcks: acks }
const keep: EntryOptions = { ttl: '1m' }
const set: SetOptions = { ...ack, ...keep }
await carts.update('abc', now => now, set)
await carts.getOrSet('abc', () => [], keep)
// @ts-expect-error `getOrSet` does not take `backupAcks`
await carts.getOrSet('abc', () => [], { backupAcks: 1 })
// @ts-expect-error a delete always waits for all backups
await carts.delete('abc', { backupAcks: 1 })
mesh.counter('copied', { ttl: '1m', backups: 2, backupAcks: 1 })
// @ts-expect-error a counter has no `merge`
mesh.counter('merged', { ttl: '1m', merge: 'latest' })
const ready: ReadyOptions = { members: undefined, warm: 0.9, timeout: '5s' }
await mesh.ready(ready)
mesh.on('rebalanced', rebalanced => same<Rebalanced, typeof rebalanced>(true))
await createMesh({ name: 'shop', minMembers: 3, tombstoneTtl: '2h', transferRate: '8mb' })

// The project has no `prom-client`, and the types of these metrics compile without it.
const own = metricsText(mesh)
same<string, typeof own>(true)
const ofAll = metricsText(mesh, { all: true, timeout: '2s' })
same<Promise<string>, typeof ofAll>(true)

// Errors and members.
try {
  await products.get('lamp')
} catch (error) {
  if (error instanceof LoadError) same<string, typeof error.cause.message>(true)
  if (error instanceof BackupsError) same<readonly string[], typeof error.missing>(true)
  if (error instanceof PartialError) same<ReadonlyMap<number, Error>, typeof error.errors>(true)
  if (isMeshError(error, 'ERR_MESH_LOAD')) console.error(error.code, error.retryable)
  if (isMeshError(error, 'ERR_MESH_LOAD')) same<string, typeof error.cause.message>(true)
  if (isMeshError(error, 'ERR_MESH_BACKUPS')) same<number, typeof error.acked>(true)
  if (isMeshError(error, 'ERR_MESH_PARTIAL')) same<ReadonlyMap<number, Error>, typeof error.errors>(true)
  // An error with another code is still an error of the mesh.
  if (isMeshError(error) && !isMeshError(error, 'ERR_MESH_LOAD')) console.error(error.code)
  // @ts-expect-error there is no such code
  isMeshError(error, 'ERR_MESH_NONSENSE')
}
const off = mesh.on('join', member => same<Member, typeof member>(true))
off()
const left = await mesh.leave({ timeout: '2s' })
same<LeaveResult, typeof left>(true)

// Mistakes.
const ttl: Duration = '90s'
// @ts-expect-error a duration has a unit that exists
const wrong: Duration = '90 parsecs'
// @ts-expect-error a name is required
await createMesh({})
// @ts-expect-error options are known by name
await createMesh({ name: 'shop', secrets: ['x'] })
// @ts-expect-error a ttl is required
mesh.cache('no ttl', { load: (id: string) => db.product(id) })
// @ts-expect-error a third argument is an object
await sessions.set('abc', { user: 'ann' }, 60_000)
// @ts-expect-error a number is no key
await sessions.get(42)
// @ts-expect-error a loader cannot take a number as key either
mesh.cache('numbered', { ttl, load: (id: number) => id })
// @ts-expect-error another type of value
await sessions.set('abc', { name: 'ann' })
// @ts-expect-error the new value must have the type of the cache
await sessions.getOrSet('abc', () => 42)
// @ts-expect-error there is no such event
mesh.on('error', () => {})
void wrong

// The simulator.
const simulated = cluster(3, { seed: 1 })
void simulated
