/**
 * A store for `@fastify/rate-limit`:
 *
 *   await app.register(rateLimit, { max: 100, timeWindow: '1 minute', store: fastifyStore(mesh, 'api') })
 *
 * A route with a limit of its own gets counts of its own.
 */
import type { Count, Mesh } from '../../index.ts'
import { Hits, msLeft, type RateLimitOptions } from './hits.ts'

type Answer = (error: Error | null, result?: { current: number; ttl: number }) => void

interface FastifyStore {
  incr(key: string, answer: Answer, windowMs: number): void
  read(key: string, answer: Answer): void
  decr(key: string, answer: Answer): void
  /** The plugin's types declare the options of a route here, but at run time it passes `LimitOptions`. */
  child(options: object): FastifyStore
}

type FastifyStoreClass = new (options: object) => FastifyStore

/** The options of a limit, as far as they matter to a store. */
interface LimitOptions {
  readonly continueExceeding?: boolean
  readonly exponentialBackoff?: boolean
  readonly store?: FastifyStoreClass
  /** Empty if the limit belongs to no route, as after `createRateLimit`. */
  readonly routeInfo?: { readonly method?: string | readonly string[]; readonly url?: string }
}

/**
 * Creates the store class for `@fastify/rate-limit`. A route that has its own limit gets its own counts.
 *
 * @param name Limits with the same name share their counts across all processes.
 * @example
 * import rateLimit from '@fastify/rate-limit'
 * import { fastifyStore } from 'cachemesh/rate-limit'
 * import Fastify from 'fastify'
 *
 * await Fastify().register(rateLimit, { max: 100, timeWindow: '1 minute', store: fastifyStore(mesh, 'api') })
 */
export function fastifyStore(mesh: Mesh, name: string, storeOptions?: RateLimitOptions): FastifyStoreClass {
  const hits = new Hits(mesh, name, storeOptions)
  return class MeshStore implements FastifyStore {
    constructor(options: LimitOptions) {
      refuseLongerWindows(options)
    }

    incr(key: string, answer: Answer, windowMs: number): void {
      give(hits.add(key, 1, windowMs), answer)
    }

    read(key: string, answer: Answer): void {
      give(hits.get(key), answer)
    }

    decr(key: string, answer: Answer): void {
      give(hits.takeBack(key), answer)
    }

    child(options: LimitOptions): FastifyStore {
      const Store = options.store ?? fastifyStore(mesh, `${name} ${routeOf(options)}`, storeOptions)
      return new Store(options)
    }
  }
}

function give(work: Promise<Count | undefined>, answer: Answer): void {
  work.then(
    count => answer(null, count ? { current: count.value, ttl: msLeft(count) } : { current: 0, ttl: 0 }),
    answer
  )
}

function routeOf({ routeInfo }: LimitOptions): string {
  if (routeInfo?.url !== undefined) return `${routeInfo.method} ${routeInfo.url}`
  throw new TypeError(
    "Expected a limit without a route to have a store of its own, got none. Without one, it has no name for its counts. Write createRateLimit({ max: 5, store: fastifyStore(mesh, 'login') })."
  )
}

function refuseLongerWindows(options: LimitOptions): void {
  for (const name of ['continueExceeding', 'exponentialBackoff'] as const) {
    if (!options[name]) continue
    throw new TypeError(
      `Expected ${name} to be false, got true. It makes a window longer, and the windows of a mesh keep their end. Leave it out, and use ban against clients that go on.`
    )
  }
}
