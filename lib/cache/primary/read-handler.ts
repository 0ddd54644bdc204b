/**
 * Answers reads of other members. A member that is not the primary of the key only says so. The caller then makes both
 * views equal and asks again.
 */
import { NO_BYTES } from '../../base/bytes.ts'
import { NO_TAGS } from '../../base/codec/tags.ts'
import type { Stats } from '../../base/observe/stats.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { FOUND_KEY_BYTES } from '../../cluster/rpc/frame.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Respond } from '../../cluster/rpc/server.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { freshUntil } from '../../store/lifetime.ts'
import type { StoredRecord } from '../../store/record.ts'
import { storedReply } from '../loading/load-results.ts'
import type { NearCaches } from '../near-cache/near-caches.ts'
import type { Primary } from './primary.ts'

type Found = MessageOf<'found'>
type FoundState = Found['states'][number]

/** The bytes of one part of a reply to `readMany`. A larger value needs a `read` of its own. */
const PART_BYTES_MAX = 52 * 1024
/** After so many parts, the reader must ask for the other keys again. Otherwise they would fill the lane of all small replies. */
const PARTS_MAX = 32

export interface ReadHandlerDeps extends Pick<Context, 'server' | 'stats' | 'topology'> {
  readonly primary: Primary
  /** Counts the reads of each key, and says which keys are hot. */
  readonly near: Pick<NearCaches, 'readByOther'> & { readonly hotKeys: Pick<NearCaches['hotKeys'], 'asked'> }
}

export class ReadHandler {
  readonly #deps: ReadHandlerDeps
  /** `respond` writes a part out before it returns, so all parts share this memory. */
  readonly #partMemory = new Uint8Array(PART_BYTES_MAX)

  constructor(deps: ReadHandlerDeps) {
    this.#deps = deps
    deps.server.handle('read', (peer, request, respond) => this.#read(peer, request, respond))
    deps.server.handle('readMany', (_, request, respond) => this.#readMany(request, respond))
  }

  #read(peer: PeerId, request: MessageOf<'read'>, respond: Respond): Cancel | undefined {
    const { primary, stats, topology } = this.#deps
    const { namespace, key, freshness, nearReads } = request
    const partition = topology.partitionOf(namespace, key)
    if (!topology.isPrimaryOf(partition)) {
      respond(notPrimary(stats))
      return undefined
    }
    const found = freshness === 'usual' || freshness === 'fresh' ? primary.plainValue(namespace, key) : undefined
    if (found === undefined) {
      this.#countMiss(partition, namespace, key, nearReads)
      if (request.needsBytes || nearReads > 0) return primary.read(peer, request, respond)
      return primary.read(peer, request, reply => respond(reply.type === 'hit' ? withoutBytes(reply) : reply))
    }
    const isHot = this.#countHit(found, nearReads)
    // A near entry answers `get` too.
    const needsBytes = request.needsBytes || isHot || nearReads > 0
    respond(storedReply(needsBytes ? found : withoutBytes(found), false, isHot))
    return undefined
  }

  /**
   * Answers in parts, and each part fills a frame. One part travels while the next is made, and a large value never
   * waits behind many small ones.
   */
  #readMany({ namespace, keys, nearReads, needsBytes }: MessageOf<'readMany'>, respond: Respond): undefined {
    let part = new FoundPart(this.#partMemory)
    let parts = 1
    for (let index = 0; index < keys.length; index++) {
      const reads = index < nearReads.length ? (nearReads[index] as number) : 0
      const found = this.#valueOrState(namespace, keys[index] as string, reads, needsBytes)
      if (!part.hasCapacityFor(found)) {
        if (parts++ === PARTS_MAX) break
        respond(part.message(false))
        part = new FoundPart(this.#partMemory)
      }
      part.add(found)
    }
    respond(part.message(true))
    return undefined
  }

  #valueOrState(namespace: string, key: string, nearReads: number, needsBytes: boolean): FoundValue | FoundState {
    const { primary, topology } = this.#deps
    const record = primary.plainValue(namespace, key)
    const partition = record?.partition ?? topology.partitionOf(namespace, key)
    if (!topology.isPrimaryOf(partition)) return 'elsewhere'
    if (record === undefined || (needsBytes && !fitsPart(record))) {
      this.#countMiss(partition, namespace, key, nearReads)
      if (record === undefined && primary.isAbsent(namespace, key)) return 'absent'
      const stored = record ?? primary.stored(namespace, key)
      return stored === undefined || fitsPart(stored) ? 'alone' : 'large'
    }
    const isHot = this.#countHit(record, nearReads)
    return { record: needsBytes ? record : withoutBytes(record), isNear: needsBytes && (isHot || nearReads > 0), isHot }
  }

  /** Returns whether the key is hot. */
  #countHit({ partition, namespace, key, bytes }: StoredRecord, nearReads: number): boolean {
    const { near, stats } = this.#deps
    const isHot = near.hotKeys.asked(partition, namespace, key, bytes.length, nearReads || 1)
    if (isHot) stats.hotKeyHintsTotal++
    if (isHot || nearReads > 0) near.readByOther(partition)
    return isHot
  }

  /** The reader gets no value now. It may get one later, and its near entry may have answered reads before. */
  #countMiss(partition: number, namespace: string, key: string, nearReads: number): void {
    const { near } = this.#deps
    if (nearReads > 0) near.readByOther(partition)
    if (nearReads > 1) near.hotKeys.asked(partition, namespace, key, 0, nearReads)
  }
}

interface FoundValue {
  readonly record: StoredRecord
  /** The reader may keep it near. */
  readonly isNear: boolean
  readonly isHot: boolean
}

/** One part of a reply to `readMany`. It copies values and tags, because the store may move them at its next call. */
class FoundPart {
  readonly #memory: Uint8Array
  readonly #states: FoundState[] = []
  readonly #ends: number[] = []
  readonly #stamps: number[] = []
  readonly #near: Found['near'][number][] = []
  #valueBytes = 0
  #bytes = 0

  constructor(memory: Uint8Array) {
    this.#memory = memory
  }

  hasCapacityFor(found: FoundValue | FoundState): boolean {
    return this.#bytes + bytesOf(found) <= PART_BYTES_MAX
  }

  add(found: FoundValue | FoundState): void {
    this.#bytes += FOUND_KEY_BYTES + bytesOf(found)
    if (typeof found === 'string') return this.#endKey(found, 0)
    const { record, isNear, isHot } = found
    if (isNear) {
      const tags = tagsOf(record).length === 0 ? NO_TAGS : new Uint8Array(tagsOf(record))
      this.#near.push({ place: this.#states.length, expiresAtMs: freshUntil(record), tags, isHot })
    }
    this.#memory.set(record.bytes, this.#valueBytes)
    this.#valueBytes += record.bytes.length
    this.#endKey(record.negative ? 'negative' : 'value', record.stamp)
  }

  message(last: boolean): Found {
    const bytes = this.#memory.subarray(0, this.#valueBytes)
    return {
      type: 'found',
      last,
      states: this.#states,
      ends: this.#ends,
      stamps: this.#stamps,
      near: this.#near,
      bytes
    }
  }

  #endKey(state: FoundState, stamp: number): void {
    this.#states.push(state)
    this.#ends.push(this.#valueBytes)
    this.#stamps.push(stamp)
  }
}

function bytesOf(found: FoundValue | FoundState): number {
  if (typeof found === 'string') return 0
  return found.record.bytes.length + (found.isNear ? tagsOf(found.record).length : 0)
}

function fitsPart(record: StoredRecord): boolean {
  return record.bytes.length + tagsOf(record).length <= PART_BYTES_MAX
}

function tagsOf({ lifetime }: StoredRecord): Uint8Array {
  return lifetime?.tags ?? NO_TAGS
}

function withoutBytes<T extends StoredRecord | MessageOf<'hit'>>(found: T): T {
  return { ...found, bytes: NO_BYTES }
}

/** The reply of a member that is not the primary of the key in its own view. */
export function notPrimary(stats: Stats): MessageOf<'notPrimary'> {
  stats.requestsMisroutedTotal++
  return { type: 'notPrimary' }
}
