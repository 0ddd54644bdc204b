/**
 * `npm run bench -- store` compares the store with a cache that evicts the least recently used value: the share of requests that a cache answers if it has capacity for 1 %
 * of the keys. Keys and times come from fixed seeds, so the result is the same on every machine.
 */
import { LRUCache } from 'lru-cache'
import { Stats } from '../../lib/base/observe/stats.ts'
import { seededRandom } from '../../lib/sim/world.ts'
import { entryBytes, type StoredRecord } from '../../lib/store/record.ts'
import { Store } from '../../lib/store/store.ts'
import { printLine } from './report.ts'
import { zipf } from './workload.ts'

const KEYS = 100_000
const CACHED = 1_000
const REQUESTS = 500_000
const VALUE = new Uint8Array(100)
const KEY_LENGTH = 10

/** Each call returns the number of the next key. */
type Trace = () => number

function zipfTrace(skew: number): Trace {
  return zipf(KEYS, skew, seededRandom(`traces/${skew}`))
}

/** Requests each of `keys` keys in turn, and then begins again. */
function inTurn(keys: number): Trace {
  let asked = 0
  return () => asked++ % keys
}

/** After each run of popular keys, half as many keys are read that nobody reads again. */
function withScans(popular: Trace): Trace {
  let asked = 0
  let scanned = 0
  return () => (asked++ % (3 * CACHED) < 2 * CACHED ? popular() : KEYS + scanned++)
}

/** In the second half, other keys are popular. */
function shifting(popular: Trace): Trace {
  let asked = 0
  return () => popular() + (asked++ < REQUESTS / 2 ? 0 : KEYS)
}

const TRACES: Readonly<Record<string, () => Trace>> = {
  'Zipf 0.7': () => zipfTrace(0.7),
  'Zipf 0.9': () => zipfTrace(0.9),
  'Zipf 1.0': () => zipfTrace(1),
  'Zipf 0.9, a third of them a scan': () => withScans(zipfTrace(0.9)),
  'Zipf 0.9, other keys in the second half': () => shifting(zipfTrace(0.9)),
  'Zipf 0.9, then a loop over half the capacity': () => then(zipfTrace(0.9), inTurn(CACHED / 2)),
  'sessions that fill nine tenths of the capacity': () => sessions(CACHED * 0.9),
  'sessions that need one and a half times the capacity': () => sessions(CACHED * 1.5),
  'a loop over one and a half times the capacity': () => inTurn(CACHED * 1.5),
  'every key in turn': () => inTurn(KEYS)
}

/** Each of `count` sessions is read 20 times on average. Then another one takes its place. */
function sessions(count: number): Trace {
  const random = seededRandom(`sessions/${count}`)
  let begun = KEYS
  const open = Array.from({ length: count }, () => begun++)
  return () => {
    const at = random.integer(count)
    if (random.integer(20) === 0) open[at] = begun++
    return open[at] as number
  }
}

/** In the second half, the application does something else. */
function then(first: Trace, second: Trace): Trace {
  let asked = 0
  return () => (asked++ < REQUESTS / 2 ? first() : KEYS + second())
}

interface Cache {
  has(key: string): boolean
  put(key: string): void
}

function lruCache(): Cache {
  const cache = new LRUCache<string, Uint8Array>({ max: CACHED })
  return { has: key => cache.get(key) !== undefined, put: key => void cache.set(key, VALUE) }
}

function storeCache(): Cache {
  const random = seededRandom('store')
  const rest = {
    namespace: 'bench',
    partition: 0,
    stamp: 1,
    kind: 'value',
    negative: false,
    isForRegions: false,
    regions: 'none',
    backups: 0
  } as const
  const recordOf = (key: string): StoredRecord => ({ ...rest, key, bytes: VALUE, expiresAtMs: 3_600_000 })
  const bytesMax = CACHED * entryBytes(recordOf('k'.repeat(KEY_LENGTH)))
  const store = new Store({ bytesMax, stats: new Stats(), random })
  store.expire(1)
  return {
    has: key => store.value('bench', key, 1) !== undefined,
    put: key => void store.put(recordOf(key))
  }
}

/** The share of requests that the cache answers. Before that, a tenth as many requests fill it. */
function hitRatio(cache: Cache, next: Trace): number {
  let hits = 0
  for (let i = -REQUESTS / 10; i < REQUESTS; i++) {
    const key = `k${next()}`.padEnd(KEY_LENGTH, '-')
    if (!cache.has(key)) cache.put(key)
    else if (i >= 0) hits++
  }
  return hits / REQUESTS
}

const COLUMNS = { 'lru-cache': lruCache, cachemesh: storeCache }
const row = (name: string, cells: readonly string[]): string =>
  name.padEnd(50) + cells.map(cell => cell.padStart(10)).join('')

printLine(`Hits in percent: ${KEYS} keys, capacity for ${CACHED}, ${REQUESTS} requests`)
printLine(row('', Object.keys(COLUMNS)))
for (const [name, trace] of Object.entries(TRACES)) {
  const cells = Object.values(COLUMNS).map(create => (hitRatio(create(), trace()) * 100).toFixed(1))
  printLine(row(name, cells))
}
