/**
 * Implements Next's cache handler for `use cache`. The result of a function or component that one process
 * has rendered is available to all of them.
 */
import { shortKey } from '../shared/short-key.ts'
import { within } from '../shared/waiting.ts'
import { type Joined, type NextMesh, replace } from './next-mesh.ts'
import type { Durations, KnownRevalidations } from './revalidations.ts'
import { READ_OPTIONS, ttlOf, WAIT_MS_MAX } from './times.ts'

/** `CacheEntry` of Next. `timestamp` is in milliseconds, and the durations are in seconds. */
export interface UseCacheEntry {
  value: ReadableStream<Uint8Array>
  tags: string[]
  stale: number
  timestamp: number
  expire: number
  revalidate: number
}

/** `CacheHandler` of Next. */
export interface UseCacheHandler {
  get(key: string, softTags: string[]): Promise<UseCacheEntry | undefined>
  set(key: string, pendingEntry: Promise<UseCacheEntry>): Promise<void>
  refreshTags(): Promise<void>
  getExpiration(tags: string[]): Promise<number>
  updateTags(tags: string[], durations?: Durations): Promise<void>
}

/** A stream can be read only once, so its bytes are stored. */
type StoredEntry = Omit<UseCacheEntry, 'value'> & {
  readonly bytes: Uint8Array<ArrayBuffer>
  readonly known?: KnownRevalidations
}

/** Next expects `get` to wait for a pending render. This timeout keeps a render that hangs from blocking its key. */
const RENDER_MS_MAX = 10_000

interface PendingEntry {
  readonly rendering: Promise<unknown>
  readonly storing: Promise<void>
}

export function useCacheHandler(mesh: NextMesh): UseCacheHandler {
  /** Entries that this process still renders or stores. */
  const pending = new Map<string, PendingEntry>()
  return {
    async get(key, softTags) {
      const entry = pending.get(key)
      if (entry !== undefined && !(await isStoredInTime(entry))) return undefined
      return mesh.read(joined => usable(joined, key, softTags))
    },

    async set(key, pendingEntry) {
      const rendering = complete(pendingEntry)
      const storing = rendering.then(entry => store(mesh, key, entry))
      pending.set(key, { rendering, storing })
      await storing
      if (pending.get(key)?.storing === storing) pending.delete(key)
    },

    /** Nothing to poll, because the mesh pushes revalidations to this process. */
    async refreshTags() {},

    /** Infinity leaves the soft tags to `get`. */
    async getExpiration() {
      return Number.POSITIVE_INFINITY
    },

    async updateTags(tags, durations) {
      const { revalidations } = await mesh.joined()
      await revalidations.revalidate(tags, durations)
    }
  }
}

async function isStoredInTime({ rendering, storing }: PendingEntry): Promise<boolean> {
  await within(RENDER_MS_MAX, rendering)
  const isStored = storing.then(() => true)
  return (await within(WAIT_MS_MAX, isStored)) === true
}

async function usable(joined: Joined, key: string, softTags: string[]): Promise<UseCacheEntry | undefined> {
  const stored = await entriesOf(joined).get(shortKey(key), READ_OPTIONS)
  if (stored === undefined) return undefined
  const { bytes, known, ...entry } = stored
  const state = await joined.revalidations.stateOf([...entry.tags, ...softTags], entry.timestamp, known)
  if (state === 'expired') return undefined
  // Next uses an entry with a negative `revalidate` once more, and makes a new one in the background.
  const revalidate = state === 'stale' ? -1 : entry.revalidate
  return { ...entry, revalidate, value: new Response(bytes).body as ReadableStream<Uint8Array> }
}

async function store(mesh: NextMesh, key: string, entry: StoredEntry | undefined): Promise<void> {
  // Next never reads an entry that expires at once.
  if (entry === undefined || entry.expire <= 0) return
  await mesh.attempt(async joined => {
    const known = joined.revalidations.knownSince(entry.tags, entry.timestamp)
    await replace(entriesOf(joined), shortKey(key), { ...entry, known }, { ttl: ttlOf(entry.expire) })
  })
}

/** Buffers the stream of an entry. Returns undefined if the render has failed, which Next reports itself. */
async function complete(pendingEntry: Promise<UseCacheEntry>): Promise<StoredEntry | undefined> {
  try {
    const { value, ...entry } = await pendingEntry
    return { ...entry, bytes: new Uint8Array(await new Response(value).arrayBuffer()) }
  } catch {
    return undefined
  }
}

function entriesOf(joined: Joined) {
  return joined.cacheOf<StoredEntry>('next-use-cache')
}
