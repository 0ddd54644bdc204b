/**
 * When each tag was last revalidated. A value is outdated if it is older than the revalidation of one of its tags.
 *
 * The mesh has one record for each revalidated tag, so a process that starts later knows earlier revalidations too.
 *
 * A second cache has the answers for readers, also for tags without a record. Each process keeps near copies of them, so
 * most reads wait for nobody. In one cache, such answers would evict the records, and replace them after a split.
 *
 * An answer lags behind its record, so a render may use data that is outdated already. `dateOf` finds such a render.
 */
import { LRUCache } from 'lru-cache'
import { type Cache, isMeshError, type LoadingCache, type Mesh } from '../../index.ts'
import { shortKey } from '../short-key.ts'
import { unlessWritten } from '../unless-written.ts'
import { nowMs } from './times.ts'

/** Times in milliseconds since 1970. Zero means never. */
interface Revalidation {
  /** Older values are used once more, while Next makes new ones. */
  readonly staleAt: number
  /** From this time on, the stale values count as expired. */
  readonly staleUntil: number
  /** Older values are not used. */
  readonly expiredAt: number
}

/** When this process last used its present answer for a tag, and when it last used an earlier one. */
interface Use {
  readonly revalidatedAt: number
  usedAt: number
  readonly earlierUsedAt: number
}

export interface Durations {
  /** Seconds for which outdated values may still be used. */
  readonly expire?: number
}

const NEVER: Revalidation = { staleAt: 0, staleUntil: 0, expiredAt: 0 }
/** The key of the record that counts for all values, and the beginning of all other keys. */
const ALL = 'all'
const TAG = 'tag '
/** The use of a tag is needed only until its render has ended. */
const USES_MAX = 10_000
/** Each page has many tags. So a member that hangs would delay all pages, if they waited long for its records. */
const RECORDS_WAIT_MS = 250
const NEAR_LAG_MS_MAX = 2_000

export class Revalidations {
  readonly #records: Cache<Revalidation>
  readonly #answers: LoadingCache<Revalidation>
  readonly #uses = new LRUCache<string, Use>({ max: USES_MAX })
  #beginning: Promise<void> | undefined

  constructor(mesh: Mesh) {
    this.#records = mesh.cache<Revalidation>('next-revalidations', {
      ttl: 'forever',
      backups: 2,
      backupAcks: 1,
      near: false,
      regions: 'copy',
      merge: (a, b) => joined(a.value, b.value)
    })
    this.#answers = mesh.cache('next-tags', {
      // After a split, an answer may be wrong for so long.
      ttl: '30s',
      refreshAhead: 0.5,
      load: async (key: string) => (await this.#records.get(key)) ?? NEVER,
      near: { maxEntries: 100_000 }
    })
    this.#records.on('evict', () => {
      this.#beginning ??= this.#beginAnew()
        .catch(error => mesh.warn('CACHEMESH_NEXT', `Next.js may show pages from before a revalidation. ${error}`))
        .finally(() => (this.#beginning = undefined))
    })
  }

  /** Adds the tags twice. Processes render pages from old data until the first write is made. The second one ends these pages. */
  async revalidate(tags: readonly string[], durations?: Durations): Promise<void> {
    await this.add(tags, durations)
    await this.add(tags, durations)
  }

  /** Without durations, older values are outdated at once. It fails if the mesh does, because the caller must know. */
  async add(tags: readonly string[], durations?: Durations): Promise<void> {
    await Promise.all(tags.map(tag => this.#add(keyOf(tag), durations)))
  }

  /** The state of a value that was made at this time. A stale one may be used once more. */
  async stateOf(tags: readonly string[], madeAt: number): Promise<'fresh' | 'stale' | 'expired'> {
    const now = nowMs()
    const keys = keysOf(tags)
    const found = await Promise.all(keys.map(key => this.#answers.get(key)))
    for (const [index, key] of keys.entries()) this.#noteUse(key, timeOf(found[index]), now)
    if (found.some(one => expiredAtOf(one, now) >= madeAt)) return 'expired'
    return found.some(({ staleAt }) => staleAt >= madeAt) ? 'stale' : 'fresh'
  }

  /** The time at which the result of a render counts as made: its beginning, or a revalidation that it may have missed. */
  async dateOf(tags: readonly string[], beganAt: number): Promise<number> {
    const keys = keysOf(tags).filter(key => (this.#uses.get(key)?.usedAt ?? 0) >= beganAt)
    try {
      const times = (await this.#records.getMany(keys, { timeout: RECORDS_WAIT_MS })).map(timeOf)
      return Math.min(beganAt, ...times.filter((at, index) => this.#unawareUntil(keys[index] as string, at) >= beganAt))
    } catch (error) {
      if (!isMeshError(error)) throw error
      return beganAt - NEAR_LAG_MS_MAX
    }
  }

  #noteUse(key: string, revalidatedAt: number, now: number): void {
    const last = this.#uses.get(key)
    const usedAt = Math.max(now, last?.usedAt ?? 0)
    if (last?.revalidatedAt === revalidatedAt) last.usedAt = usedAt
    else this.#uses.set(key, { revalidatedAt, usedAt, earlierUsedAt: last?.usedAt ?? 0 })
  }

  /** When this process last used an answer without this revalidation. */
  #unawareUntil(key: string, revalidatedAt: number): number {
    const use = this.#uses.get(key)
    if (use === undefined || revalidatedAt === 0) return 0
    return use.revalidatedAt < revalidatedAt ? use.usedAt : use.earlierUsedAt
  }

  async #add(key: string, durations?: Durations): Promise<void> {
    await this.#records.update(key, (last = NEVER) => revalidated(last, nowMs(), durations)).catch(unlessWritten)
    await this.#answers.delete(key)
  }

  /** An evicted record would bring old values back. So all values expire, and then no earlier record is needed. */
  async #beginAnew(): Promise<void> {
    await this.#add(ALL)
    await this.#records.clear({ prefix: TAG })
    // The clear has also dropped the revalidations that came meanwhile.
    await this.#add(ALL)
  }
}

function keyOf(tag: string): string {
  return TAG + shortKey(tag)
}

function keysOf(tags: readonly string[]): string[] {
  return [ALL, ...new Set(tags.map(keyOf))]
}

function timeOf({ staleAt, expiredAt }: Revalidation = NEVER): number {
  return Math.max(staleAt, expiredAt)
}

function revalidated(last: Revalidation, now: number, durations: Durations | undefined): Revalidation {
  if (durations === undefined) return { ...last, expiredAt: now }
  const { expire = Number.POSITIVE_INFINITY } = durations
  return { staleAt: now, staleUntil: now + expire * 1_000, expiredAt: expiredAtOf(last, now) }
}

/** Two regions or the sides of a split have revalidated one tag. The later one may only have made its values stale. */
function joined(a: Revalidation, b: Revalidation): Revalidation {
  const [earlier, later] = a.staleAt <= b.staleAt ? [a, b] : [b, a]
  return { ...later, expiredAt: Math.max(later.expiredAt, expiredAtOf(earlier, later.staleAt)) }
}

function expiredAtOf({ staleAt, staleUntil, expiredAt }: Revalidation, now: number): number {
  return staleUntil <= now ? Math.max(staleAt, expiredAt) : expiredAt
}
