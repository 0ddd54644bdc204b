/**
 * A Bloom filter of the keys that exist, for one partition of a cache. It never denies a key that was added, and lets a
 * chosen share of all others through. The share rises if there are more keys than planned.
 *
 * The filter is the value of a record in the partition. So it moves with the partition, and has backups. Its functions
 * change nothing, but return a new filter.
 *
 * Each `fill` has its own salt. Without it, somebody who knows all keys could build the same filter, and find other
 * keys that it lets through.
 */
import { bitsFor } from '../../api/key-filter.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import { hash64Of } from '../../store/key-index.ts'

interface AddedKey {
  readonly key: string
  readonly atMs: number
}

export interface PartitionFilter {
  /** Undefined if the partition was never filled. Then every key may exist. */
  readonly bits: Uint8Array | undefined
  /** The bits that are set for each key. */
  readonly hashes: number
  readonly salt: number
  /** When the `fill` began. */
  readonly filledAtMs: number
  /** The latest added keys. A `fill` that has begun before may lack them. */
  readonly recent: readonly AddedKey[]
  /** `recent` has every key that was added after this time. */
  readonly recentFromMs: number
  /** The start of the first `fill` that found this record. A record that was lost and recreated has a later time. */
  readonly keptFromMs: number
}

/** A salt is a random whole number below this. */
export const SALT_LIMIT = 2 ** 53
const HASHES_MAX = 32
const RECENT_MAX = 64
/** How long before a `fill` the application may have read its keys. */
const READ_BEFORE_MS = 60_000

export const UNFILLED: PartitionFilter = {
  bits: undefined,
  hashes: 0,
  salt: 0,
  filledAtMs: 0,
  recent: [],
  recentFromMs: 0,
  keptFromMs: Number.POSITIVE_INFINITY
}

/** An empty filter for one partition of a cache with `keys` keys, with headroom for uneven partitions. */
export function emptyFilter(
  keys: number,
  falsePositives: number,
  fill: Pick<PartitionFilter, 'salt' | 'filledAtMs'>
): PartitionFilter & { readonly bits: Uint8Array } {
  const mean = keys / PARTITIONS
  const planned = mean + 2 * Math.sqrt(mean) + 1
  const bits = new Uint8Array(Math.ceil(bitsFor(planned, falsePositives) / 8))
  const hashes = Math.min(HASHES_MAX, Math.max(1, Math.round(-Math.log2(falsePositives))))
  return { ...UNFILLED, ...fill, bits, hashes }
}

export function mayExist({ bits, hashes, salt }: PartitionFilter, key: string): boolean {
  return bits === undefined || positionsOf(key, salt, hashes, bits).every(at => isSet(bits, at))
}

/** Sets the bits of a key in a filter that nobody else has yet. */
export function fillIn({ bits, hashes, salt }: ReturnType<typeof emptyFilter>, key: string): void {
  for (const at of positionsOf(key, salt, hashes, bits)) set(bits, at)
}

export function withKeys(filter: PartitionFilter, added: readonly AddedKey[]): PartitionFilter {
  const { hashes, salt } = filter
  const bits = filter.bits?.slice()
  if (bits !== undefined)
    for (const { key } of added) for (const at of positionsOf(key, salt, hashes, bits)) set(bits, at)
  const recent = [...filter.recent, ...added].sort((a, b) => a.atMs - b.atMs)
  const dropped = recent.splice(0, Math.max(0, recent.length - RECENT_MAX))
  return { ...filter, bits, recent, recentFromMs: Math.max(filter.recentFromMs, dropped.at(-1)?.atMs ?? 0) }
}

/**
 * Joins two filters of one partition. One may be a new `fill`, or come from the other side of a split. The `fill` that
 * began later has later keys, so it wins. It lacks only keys that were added since it began.
 */
export function joined(a: PartitionFilter, b: PartitionFilter): PartitionFilter {
  const [later, earlier] = a.filledAtMs >= b.filledAtMs ? [a, b] : [b, a]
  const isSameFill = later.salt === earlier.salt && later.bits?.length === earlier.bits?.length
  const sinceMs = isSameFill ? 0 : later.filledAtMs - READ_BEFORE_MS
  const missing = earlier.recent.filter(({ atMs }) => atMs >= sinceMs)
  const all = { ...withKeys(later, missing), keptFromMs: Math.min(a.keptFromMs, b.keptFromMs) }
  const recentFromMs = Math.max(all.recentFromMs, earlier.recentFromMs, sinceMs)
  if (isSameFill)
    return { ...all, recentFromMs, bits: all.bits?.map((byte, i) => byte | (earlier.bits?.[i] as number)) }
  // If some of the missing keys are unknown, this partition denies none until the next `fill`.
  return { ...all, recentFromMs, bits: earlier.recentFromMs > sinceMs ? undefined : all.bits }
}

function positionsOf(key: string, salt: number, hashes: number, { length }: Uint8Array): number[] {
  const { low, high } = hash64Of(key, { low: salt | 0, high: (salt / 2 ** 32) | 0 })
  // With `Array.from`, a fill of a million keys takes several times as long.
  const positions: number[] = []
  for (let i = 0; i < hashes; i++) positions.push(((low + Math.imul(i, high)) >>> 0) % (length * 8))
  return positions
}

function isSet(bits: Uint8Array, at: number): boolean {
  return ((bits[at >>> 3] as number) & (1 << (at & 7))) !== 0
}

function set(bits: Uint8Array, at: number): void {
  bits[at >>> 3] = (bits[at >>> 3] as number) | (1 << (at & 7))
}
