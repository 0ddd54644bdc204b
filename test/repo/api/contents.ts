/** Decides which pages the API reference has, and which exports of the package each of them shows. */
import { existsSync, readFileSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { callableOf, type Declaration, moduleAt } from './declarations.ts'

export const ROOT = resolve(import.meta.dirname, '../../..')

export interface Page {
  readonly file: string
  readonly title: string
  readonly introduction: string
  readonly declarations: readonly Declaration[]
}

/** For each entry except the main one: what it is for, and its guide. */
const ENTRIES: Readonly<Record<string, readonly [summary: string, guide: string]>> = {
  dashboard: ['A live dashboard that your own HTTP server serves.', 'operations/dashboard.md'],
  drizzle: ['A query cache for Drizzle ORM.', 'integrations/drizzle.md'],
  health: ['Liveness and readiness probes.', 'operations/observability.md'],
  keyv: ['A store for Keyv, and so for cacheable and cache-manager.', 'integrations/keyv.md'],
  lock: ['Distributed locks, leader election, and cron jobs that run in one process.', 'features/locks.md'],
  memcached: ['A server for Memcached clients.', 'features/redis-and-memcached.md'],
  nest: ['A module that replaces the `CacheModule` of Nest.', 'integrations/nest.md'],
  next: ['The cache handlers of Next.js.', 'integrations/next.md'],
  opentelemetry: ['Spans for reads, writes and loads.', 'operations/observability.md'],
  postgres: [
    'Invalidation of cached rows when they change in PostgreSQL, and a witness in PostgreSQL.',
    'integrations/postgres.md'
  ],
  prometheus: ['Metrics for Prometheus.', 'operations/observability.md'],
  'rate-limit': ['Stores for the rate limiters of Express, Hono, Fastify and Nest.', 'integrations/rate-limits.md'],
  redis: ['A server for Redis clients.', 'features/redis-and-memcached.md'],
  register: [
    'This entry has no exports. Preload it with `node --import cachemesh/register app.js`: it starts a member and a Redis server inside the process, and sets `REDIS_URL`, or the variables that you name, before your application loads.',
    'start/replace-redis.md#run-an-unchanged-application'
  ],
  session: ['A session store for `express-session` and `@fastify/session`.', 'integrations/sessions.md'],
  'socket.io': ['An adapter that connects the Socket.IO servers of all processes.', 'integrations/socket-io.md'],
  testing: ['A simulated mesh for tests, with virtual time and injected faults.', 'start/testing.md'],
  unstorage: ['A driver for unstorage, Nitro and Nuxt.', 'integrations/unstorage.md']
}

/** The main entry has several pages. Each export is on the first one that takes it. */
const MAIN_PAGES: readonly (Omit<Page, 'declarations'> & { takes(declaration: Declaration): boolean })[] = [
  {
    file: 'errors.md',
    title: 'Error classes',
    introduction: 'The errors that `cachemesh` exports. [Errors](../errors.md) explains each code.',
    takes: ({ name }) => name.includes('Error')
  },
  {
    file: 'functions.md',
    title: 'Functions',
    introduction: 'The functions that `cachemesh` exports.',
    takes: declaration => callableOf(declaration) !== undefined
  },
  objectPage('mesh.md', 'Mesh', ['MeshEvents'], '[`createMesh()`](functions.md#createmesh)'),
  objectPage('cache.md', 'Cache', ['LoadingCache', 'KeyFilter', 'CacheEvents'], '[`mesh.cache()`](mesh.md#meshcache)'),
  objectPage('counter.md', 'Counter', ['Count'], '[`mesh.counter()`](mesh.md#meshcounter)'),
  objectPage('topic.md', 'Topic', [], '[`mesh.topic()`](mesh.md#meshtopic)'),
  { file: 'types.md', title: 'Types', introduction: 'The other types that `cachemesh` exports.', takes: () => true }
]

function objectPage(file: string, title: string, related: readonly string[], maker: string) {
  const takes = ({ name }: Declaration): boolean => name === title || related.includes(name)
  return { file, title, introduction: `The object that ${maker} returns.`, takes }
}

export function apiPages(): Page[] {
  const main = exportsOf('index')
  const { exports } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as { exports: object }
  const entries = Object.keys(exports).filter(path => path !== '.' && path !== './package.json')
  return [
    ...MAIN_PAGES.map(page => ({
      ...page,
      declarations: main.filter(declaration => MAIN_PAGES.find(({ takes }) => takes(declaration)) === page)
    })),
    ...entries.map(path => entryPage(path.replace('./', '')))
  ]
}

function entryPage(entry: string): Page {
  const [summary, guide] = ENTRIES[entry] ?? []
  if (guide === undefined)
    throw new Error(`package.json exports ${entry}. Add it to ENTRIES in ${import.meta.filename}.`)
  return {
    file: `${entry.replace('.', '-')}.md`,
    title: `cachemesh/${entry}`,
    introduction: `${summary} See the [guide](../../${guide}).`,
    declarations: exportsOf(entry)
  }
}

function exportsOf(entry: string): Declaration[] {
  const places = [entry, `integrations/${entry}`, `integrations/${entry}/${entry}`]
  const path = places.map(place => join(ROOT, 'lib', `${place}.ts`)).find(existsSync)
  if (path === undefined) throw new Error(`Expected one of these modules in lib: ${places.join(', ')}.`)
  return moduleAt(path).exports()
}

/** An application does not call the methods of these types. It implements them, or another library calls them. */
const NOT_CALLED = new Set([
  'BackingStore',
  'KeyvStore',
  'Logger',
  'MeshCacheManager',
  'MetricsRegistry',
  'SessionStore',
  'Witness',
  'WitnessConnection'
])

export function isCalledByApplications({ name }: Declaration): boolean {
  return !NOT_CALLED.has(name)
}

/** The members of a type that get a heading of their own. */
export function methodsOf(type: Declaration): Declaration[] {
  if (!isCalledByApplications(type)) return []
  return type.module.membersOf(type.node).filter(member => callableOf(member) !== undefined && member.name !== '()')
}
