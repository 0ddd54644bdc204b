/**
 * `cachemesh/drizzle`: caches the results of Drizzle queries. An INSERT, UPDATE or DELETE on any host drops the affected
 * results on all hosts.
 *
 *   const db = drizzle(client, { cache: drizzleCache(mesh, { ttl: '10m' }) })
 *   await db.select().from(products).$withCache()
 *
 * The tables of a query are the tags of its result. Drizzle reports a change before the database has committed it. A
 * query may read the old rows after that, or a transaction may read new ones and roll them back:
 *
 *   1. UPDATE begins ─ its tag is invalidated ─ SELECT reads the old row ─ the UPDATE is committed.
 *
 * To prevent this, results of a table are not stored for a while after it has changed (`commitWithin`). A slow query
 * can outlast that window:
 *
 *   2. SELECT begins ─ UPDATE ─ `commitWithin` is over ─ the SELECT completes with the old row.
 *
 * Each change therefore also stores a random id. A result is stored only if no new id has appeared since its query
 * began.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { randomUUID } from 'node:crypto'
import { inspect } from 'node:util'
import type { Cache as DrizzleCache, MutationOption } from 'drizzle-orm/cache/core'
import type { CacheOptions, Duration, LoadContext, Mesh } from '../index.ts'
import { checkMesh } from './shared/check-mesh.ts'
import { exactTtl } from './shared/exact-ttl.ts'
import { shortKey } from './shared/short-key.ts'
import { WAIT_MS_MAX } from './shared/waiting.ts'

export interface DrizzleOptions
  extends Omit<CacheOptions<unknown, string>, 'load' | 'loadMany' | 'writer' | 'writeBehind' | 'tags' | 'keyFilter'> {
  /** The name of the cache in the mesh. Each database needs its own. Default 'drizzle'. */
  readonly name?: string
  /** 'explicit' caches only queries with `$withCache()`. 'all' caches every select. Default 'explicit'. */
  readonly strategy?: 'explicit' | 'all'
  /**
   * How long a change may take, from its statement to the commit. For this time after a change, results of its tables
   * are not stored. Default '1s'.
   */
  readonly commitWithin?: Duration
  /** Gets each error of the cache. No query fails because of one. Default: a warning of the mesh. */
  readonly onError?: (error: Error) => void
}

type Config = Parameters<DrizzleCache['put']>[4]
type Table = Exclude<MutationOption['tables'], readonly unknown[] | undefined>

/** The id of a change lasts longer than any query. */
const ID_TTL = '1h'

/** With SQLite, Drizzle 1.0 puts the method of a query before its tag in the key, but invalidates by the tag alone. */
const TAG_PREFIXES = ['', 'all_', 'get_', 'values_', 'run_']

/** For each table of a query: true while a change may wait for its commit, and the id of its last change. */
type Marks = readonly (true | string | undefined)[]

/**
 * Carries state from `get` to `put`. Drizzle does not link the two calls, but both run in the query's async context.
 */
const queries = new AsyncLocalStorage<{ readonly resultKey: string; readonly marks: Marks }>()

/**
 * Creates the value for Drizzle's `cache` option. A write through Drizzle invalidates the cached results of its tables
 * in all processes. If another program changes a table, pass it to `db.$cache.invalidate`.
 *
 * @example
 * import { drizzleCache } from 'cachemesh/drizzle'
 * import { drizzle } from 'drizzle-orm/node-postgres'
 *
 * const db = drizzle('postgres://localhost/shop', { cache: drizzleCache(mesh, { ttl: '10m' }) })
 */
export function drizzleCache(mesh: Mesh, options: DrizzleOptions): DrizzleCache {
  checkMesh(mesh)
  const {
    name = 'drizzle',
    strategy = 'explicit',
    commitWithin = '1s',
    onError = (error: Error) => mesh.reportFallback('Drizzle goes on without its cache', error),
    ...cacheOptions
  } = options ?? {}
  checkStrategy(strategy)
  const results = mesh.cache<unknown>(name, cacheOptions)
  // Queries in other regions need the marks too.
  const regions = cacheOptions.regions === false ? false : 'copy'
  const changes = mesh.cache<true | string>(`${name}:changes`, { ttl: commitWithin, near: false, regions })
  const report = async (error: Error): Promise<void> => onError(error)
  const orReport = <T>(call: Promise<T>): Promise<T | undefined> =>
    call.catch(error => {
      report(error).catch(thrown =>
        mesh.warn('CACHEMESH_LISTENER', `onError of Drizzle threw: ${inspect(thrown?.message ?? thrown)}`, 'onError')
      )
      return undefined
    })
  const marksOf = (names: readonly string[]): Promise<Marks> =>
    changes.getMany([...names, ...names.map(idKeyOf)], { timeout: WAIT_MS_MAX })

  return {
    strategy: () => strategy,
    async get(key, tables, _isTag, isAutoInvalidate = false) {
      const tags = isAutoInvalidate ? tables.map(tagOf) : []
      const resultKey = keyOf(key, tags.length > 0)
      // If the marks cannot be read, the query counts as one that began during a change.
      const query = { resultKey, marks: [true] as Marks }
      queries.enterWith(query)
      if (mesh.state !== 'ready') return undefined
      const reading = results.get(resultKey, { timeout: WAIT_MS_MAX }).then(async result => {
        if (result === undefined) query.marks = await marksOf([resultKey, ...tags])
        return result as unknown[] | undefined
      })
      return orReport(reading)
    },
    async put(key, result, tables, _isTag, config) {
      // SQLite's `get()` without a row has the result undefined, which Drizzle could not distinguish from a miss.
      if (mesh.state !== 'ready' || result === undefined) return
      const resultKey = keyOf(key, tables.length > 0)
      const tags = tables.map(tagOf)
      const query = queries.getStore()
      const before = query?.resultKey === resultKey ? query.marks : undefined
      // The query began during a change, so its result is not stored. Returning here saves it a second wait for the
      // mesh.
      if (before?.includes(true)) return
      // If a tag is invalidated while this runs, the mesh does not store the result either.
      const load = async ({ store }: LoadContext): Promise<unknown> => {
        const now = await marksOf([resultKey, ...tags])
        if (isChanged(before ?? now, now)) store(false)
        return dataOf(result)
      }
      await orReport(results.getOrSet(resultKey, load, { ttl: ttlOf(config), tags, timeout: WAIT_MS_MAX }))
    },
    async onMutate({ tags = [], tables = [] }) {
      const keys = [tags].flat().flatMap(keysOfTag)
      const tableTags = [tables].flat().flatMap(namesOf).map(tagOf)
      const marks = [...keys, ...tableTags].flatMap(name => [
        [name, true] as const,
        [idKeyOf(name), randomUUID(), { ttl: ID_TTL }] as const
      ])
      await orReport(changes.setMany(marks))
      await Promise.all([orReport(results.invalidateMany(keys)), orReport(results.invalidateTag(tableTags))])
    }
  }
}

function checkStrategy(strategy: unknown): void {
  if (strategy === 'explicit' || strategy === 'all') return
  throw new TypeError(
    `Expected strategy to be 'explicit' or 'all', got ${String(strategy)}. Leave it out for 'explicit'.`
  )
}

/** The same query may be cached twice: once until its tables change, and once for its whole TTL. */
function keyOf(key: string, isAutoInvalidated: boolean): string {
  return shortKey(`${isAutoInvalidated ? 'auto' : 'fixed'}:${key}`)
}

function keysOfTag(tag: string): string[] {
  return TAG_PREFIXES.flatMap(prefix => [keyOf(prefix + tag, true), keyOf(prefix + tag, false)])
}

function idKeyOf(name: string): string {
  return `id:${name}`
}

/** An id that has only expired is no change. */
function isChanged(before: Marks, now: Marks): boolean {
  return now.some((mark, i) => mark === true || (mark !== undefined && mark !== before[i]))
}

function tagOf(table: string): string {
  return `table:${table}`
}

/** The names that Drizzle may report for a table. Only PostgreSQL has those with a schema. */
function namesOf(table: Table): string[] {
  if (typeof table === 'string') return [table]
  const read = (symbol: string): string | undefined => Reflect.get(table, Symbol.for(`drizzle:${symbol}`))
  const name = read('BaseName') as string
  const schema = read('Schema')
  return schema === undefined ? [name] : [name, `${schema}.${name}`]
}

/** Drizzle's cache config copies the options of Redis's `SET`. Only those for the expiry apply here. */
function ttlOf({ ex, px, exat, pxat }: NonNullable<Config> = {}): Duration | 'forever' | undefined {
  if (px !== undefined) return exactTtl(px)
  if (ex !== undefined) return exactTtl(ex * 1_000)
  const expiresAt = pxat ?? (exat === undefined ? undefined : exat * 1_000)
  return expiresAt === undefined ? undefined : exactTtl(expiresAt - Date.now())
}

/**
 * The part of a result that Drizzle reads. Drivers add functions and objects of their own, which no cache can store:
 * `pg` beside the rows, `mysql2` behind them, `postgres` to the list itself. A row of `libsql` is an object with indices.
 */
function dataOf(result: unknown): unknown {
  if (Array.isArray(result)) return Array.from(result, part => (isColumns(part) ? [] : rowOf(part)))
  const { rows } = result as { rows?: unknown }
  return Array.isArray(rows) ? { rows: rows.map(rowOf) } : result
}

function rowOf(row: unknown): unknown {
  // The result of SQLite's `get()` is one row, so this may be a single value. A string has a `length` too.
  if (typeof row !== 'object' || row === null) return row
  // A non-enumerable `length` distinguishes an array-like row from a row with a column named 'length'.
  const isList = Object.getOwnPropertyDescriptor(row, 'length')?.enumerable === false
  return isList ? Array.from(row as ArrayLike<unknown>) : row
}

/** The columns that `mysql2` describes. */
function isColumns(part: unknown): boolean {
  return Array.isArray(part) && typeof part[0]?.columnType === 'number'
}
