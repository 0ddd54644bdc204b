/**
 * Replays a trace through a real `redis-server`, as cache-aside. Its LRU clock counts seconds and its LFU counters decay
 * by the minute, so the replay runs in real time. A miss is filled at once, so no two reads load the same value.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { Redis } from 'ioredis'
import type { Processes } from '../processes.ts'
import { startRedis } from '../redis-server.ts'
import { batchesOf, type Item, Loads, type Trace } from './trace.ts'

export interface RedisSetup {
  /** On top of what the empty server uses. */
  readonly memoryBytes: number
  readonly policy: string
}

/** Nothing expires in a replay, but Redis stores an expiry for each key, as the mesh does. */
const TTL_S = 30 * 86_400

export async function replayOnRedis(
  processes: Processes,
  trace: Trace,
  setup: RedisSetup,
  readsPerS: number
): Promise<Loads> {
  const redis = new Redis((await startRedis(processes)).path)
  try {
    await limitMemory(redis, setup)
    const loads = new Loads()
    const startMs = performance.now()
    for (const { items, dueMs } of batchesOf(trace, readsPerS)) {
      const waitMs = startMs + dueMs - performance.now()
      if (waitMs > 0) await sleep(waitMs)
      for (const item of await readAndFill(redis, items)) loads.add(item)
    }
    return loads
  } finally {
    redis.disconnect()
  }
}

async function limitMemory(redis: Redis, { memoryBytes, policy }: RedisSetup): Promise<void> {
  // Redis would allocate a latency histogram at the first use of each command, out of the memory for values.
  await redis.config('SET', 'latency-tracking', 'no', 'maxmemory-policy', policy)
  const emptyBytes = Number(/^used_memory:(\d+)/m.exec(await redis.info('memory'))?.[1])
  await redis.config('SET', 'maxmemory', emptyBytes + Math.round(memoryBytes))
}

/** Returns the misses. `TOUCH` counts as a use like `GET`, but needs no reply buffer, which would count as memory. */
async function readAndFill(redis: Redis, items: readonly Item[]): Promise<Item[]> {
  const found = await Promise.all(items.map(item => redis.touch(keyOf(item))))
  const misses = [...new Set(items.filter((_, i) => found[i] === 0))]
  await Promise.all(misses.map(item => redis.set(keyOf(item), Buffer.alloc(item.bytes), 'EX', TTL_S)))
  return misses
}

function keyOf({ cache, key }: Item): string {
  return `${cache}:${key}`
}
