/** A member of `npm run bench -- rss`. It writes new keys and reads each one back, so its near copies fill up too. */
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { createMesh } from 'cachemesh'
import { product } from './workload.ts'

export interface MemberPlan {
  readonly memoryBytes: number
  readonly thread: boolean
  readonly persist: string | undefined
  readonly members: number
}

export interface Started {
  /** The RSS before the first write. */
  readonly emptyBytes: number
}

export interface Phase {
  readonly kind: keyof typeof KINDS
  /** The sizes are spread evenly on a logarithmic scale. */
  readonly fromBytes: number
  readonly toBytes: number
}

export interface Order extends Phase {
  readonly totalBytes: number
  readonly bytesPerSecond: number
}

export interface Usage {
  /** The highest RSS since the start of the process. */
  readonly peakBytes: number
  readonly rssBytes: number
  readonly heapBytes: number
  readonly nearBytes: number
  /** On a busy machine some calls time out. That does not end a long run. */
  readonly failedCalls: number
}

/** What the store needs for a record besides its value. */
const RECORD_BYTES = 100
const PRODUCT_BYTES = 1_000
const BATCH_KEYS_MAX = 100
const BATCH_BYTES_MAX = 256 * 1024

const noise = randomBytes(1_000_000)
const KINDS = {
  buffers: (bytes: number): unknown => noise.subarray(0, bytes),
  objects: (bytes: number): unknown =>
    bytes < PRODUCT_BYTES
      ? { id: bytes, text: 'x'.repeat(bytes) }
      : Array.from({ length: Math.round(bytes / PRODUCT_BYTES) }, (_, i) => product(i, bytes))
}

const { memoryBytes, thread, persist, members } = JSON.parse(process.argv[2] as string) as MemberPlan
const mesh = await createMesh({ name: 'rss', memory: memoryBytes, thread, persist, log: false })
const cache = mesh.cache('values', { ttl: '1h' })
let keys = 0
let failedCalls = 0

async function run(order: Order): Promise<Usage> {
  await mesh.ready({ members })
  const beganMs = performance.now()
  for (let bytes = 0; bytes < order.totalBytes;) {
    bytes += await writeAndRead(order)
    const aheadMs = beganMs + (bytes / order.bytesPerSecond) * 1_000 - performance.now()
    if (aheadMs > 0) await sleep(aheadMs)
  }
  const peakBytes = process.resourceUsage().maxRSS * 1024
  const { rss, heapTotal } = process.memoryUsage()
  return { peakBytes, rssBytes: rss, heapBytes: heapTotal, nearBytes: mesh.stats().nearBytes, failedCalls }
}

/** Returns the bytes that the batch takes in the store. */
async function writeAndRead({ kind, fromBytes, toBytes }: Phase): Promise<number> {
  const batch = new Map<string, unknown>()
  let bytes = 0
  while (batch.size < BATCH_KEYS_MAX && bytes < BATCH_BYTES_MAX) {
    const size = Math.floor(fromBytes * (toBytes / fromBytes) ** Math.random())
    batch.set(`${process.pid}:${keys++}`, KINDS[kind](size))
    bytes += size + RECORD_BYTES
  }
  const writes = await Promise.allSettled([...batch].map(([key, value]) => cache.set(key, value)))
  const reads = await Promise.allSettled([...batch.keys()].map(key => cache.get(key)))
  failedCalls += [...writes, ...reads].filter(({ status }) => status === 'rejected').length
  return bytes
}

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())
process.on('message', async (order: Order) => process.send?.(await run(order)))
process.send?.({ emptyBytes: process.memoryUsage.rss() } satisfies Started)
