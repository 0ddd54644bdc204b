/**
 * A storage for `@nestjs/throttler`:
 *
 *   ThrottlerModule.forRoot({ throttlers: [{ limit: 100, ttl: 60_000 }], storage: nestStorage(mesh, 'api') })
 *
 * A block replaces the count and the window of a client. A request therefore needs only one call of the mesh, and the
 * client starts from zero after the block.
 */
import type { Count, Mesh } from '../../index.ts'
import { Hits, msLeft, type RateLimitOptions } from './hits.ts'

interface ThrottlerRecord {
  totalHits: number
  /** In seconds, as the other time too. */
  timeToExpire: number
  isBlocked: boolean
  timeToBlockExpire: number
}

/** The count of a blocked client. No window reaches it, and it leaves room for the hits during the block. */
const BLOCKED = 2 ** 52

/**
 * Creates a storage for `@nestjs/throttler`.
 *
 * @param name Applications with the same name share their counts across all processes.
 * @example
 * import { ThrottlerModule } from '@nestjs/throttler'
 * import { nestStorage } from 'cachemesh/rate-limit'
 *
 * ThrottlerModule.forRoot({ throttlers: [{ limit: 100, ttl: 60_000 }], storage: nestStorage(mesh, 'api') })
 */
export function nestStorage(mesh: Mesh, name: string, options?: RateLimitOptions) {
  const hits = new Hits(mesh, name, options)

  async function hit(key: string, windowMs: number, limit: number, blockMs: number): Promise<ThrottlerRecord> {
    const count = await hits.add(key, 1, windowMs)
    if (count.value >= BLOCKED) return blocked(limit, secondsLeft(count))
    if (count.value <= limit) return allowed(count)
    if (blockMs <= 0) return blocked(limit, secondsLeft(count))
    await hits.set(key, BLOCKED, blockMs)
    return blocked(limit, Math.ceil(blockMs / 1_000))
  }

  return {
    increment: (key: string, windowMs: number, limit: number, blockMs: number, throttler: string) =>
      hit(`${throttler} ${key}`, windowMs, limit, blockMs)
  }
}

function allowed(count: Count): ThrottlerRecord {
  return { totalHits: count.value, timeToExpire: secondsLeft(count), isBlocked: false, timeToBlockExpire: 0 }
}

function blocked(limit: number, seconds: number): ThrottlerRecord {
  return { totalHits: limit + 1, timeToExpire: seconds, isBlocked: true, timeToBlockExpire: seconds }
}

function secondsLeft(count: Count): number {
  return Math.ceil(msLeft(count) / 1_000)
}
