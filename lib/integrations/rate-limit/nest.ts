/**
 * A storage for `@nestjs/throttler`:
 *
 *   ThrottlerModule.forRoot({ throttlers: [{ limit: 100, ttl: 60_000 }], storage: nestStorage(mesh, 'api') })
 *
 * A block replaces the count of a client, and its window. So a request needs one call of the mesh, and the client begins
 * anew after the block.
 */
import type { Count, Mesh } from '../../index.ts'
import { Hits, msLeft } from './hits.ts'

export interface NestStorageOptions {
  /**
   * Lets requests through while the mesh does not answer, and gets the error. The throttler has no option for that.
   * Without `onError`, such requests fail.
   */
  readonly onError?: (error: unknown) => void
}

interface ThrottlerRecord {
  totalHits: number
  /** In seconds, as the other time too. */
  timeToExpire: number
  isBlocked: boolean
  timeToBlockExpire: number
}

/** The count of a blocked client. No window reaches it, and it leaves room for the hits during the block. */
const BLOCKED = 2 ** 52
const UNCOUNTED: ThrottlerRecord = { totalHits: 0, timeToExpire: 0, isBlocked: false, timeToBlockExpire: 0 }

/** Returns the storage of an application. Applications with the same `name` share their counts. */
export function nestStorage(mesh: Mesh, name: string, { onError }: NestStorageOptions = {}) {
  const hits = new Hits(mesh, name)

  async function hit(key: string, windowMs: number, limit: number, blockMs: number): Promise<ThrottlerRecord> {
    const count = await hits.add(key, 1, windowMs)
    if (count.value >= BLOCKED) return blocked(limit, secondsLeft(count))
    if (count.value <= limit) return { ...UNCOUNTED, totalHits: count.value, timeToExpire: secondsLeft(count) }
    if (blockMs <= 0) return blocked(limit, secondsLeft(count))
    await hits.set(key, BLOCKED, blockMs)
    return blocked(limit, Math.ceil(blockMs / 1_000))
  }

  return {
    async increment(
      key: string,
      windowMs: number,
      limit: number,
      blockMs: number,
      throttler: string
    ): Promise<ThrottlerRecord> {
      try {
        return await hit(`${throttler} ${key}`, windowMs, limit, blockMs)
      } catch (error) {
        if (onError === undefined) throw error
        onError(error)
        return UNCOUNTED
      }
    }
  }
}

function blocked(limit: number, seconds: number): ThrottlerRecord {
  return { totalHits: limit + 1, timeToExpire: seconds, isBlocked: true, timeToBlockExpire: seconds }
}

function secondsLeft(count: Count): number {
  return Math.ceil(msLeft(count) / 1_000)
}
