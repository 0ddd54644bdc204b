/**
 * Answers reads of other members. A member that is not the primary of the key only says so. The caller then makes both
 * views equal and asks again.
 */
import { NO_BYTES } from '../base/bytes.ts'
import { storedReply } from '../loading/load-results.ts'
import type { NearCaches } from '../near-cache/near-caches.ts'
import type { Stats } from '../observe/stats.ts'
import type { Cancel } from '../ports/runtime.ts'
import type { PeerId } from '../ports/transport.ts'
import type { MessageOf } from '../rpc/messages.ts'
import type { Respond } from '../rpc/server.ts'
import type { StoredRecord } from '../store/record.ts'
import type { Context } from '../topology/context.ts'
import type { Primary } from './primary.ts'

type FoundState = MessageOf<'found'>['states'][number]

/** The bytes of all values in one part of a reply to `readMany`. A larger value needs a `read` of its own. */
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
  readonly #part = new Uint8Array(PART_BYTES_MAX)

  constructor(deps: ReadHandlerDeps) {
    this.#deps = deps
    deps.server.handle('read', (peer, request, respond) => this.#read(peer, request, respond))
    deps.server.handle('readMany', (_, request, respond) => this.#readMany(request, respond))
  }

  #read(peer: PeerId, request: MessageOf<'read'>, respond: Respond): Cancel | undefined {
    const { primary, stats, near, topology } = this.#deps
    const { namespace, key, freshness, nearReads } = request
    const partition = topology.partitionOf(namespace, key)
    if (!topology.isPrimaryOf(partition)) {
      respond(notPrimary(stats))
      return undefined
    }
    if (nearReads > 0) near.readByOther(partition)
    const found = freshness === 'usual' ? primary.plainValue(namespace, key) : undefined
    if (found === undefined) {
      // A near entry has answered these reads while the key had a value.
      if (nearReads > 1) near.hotKeys.asked(partition, namespace, key, 0, nearReads)
      return primary.read(peer, request, respond)
    }
    const isHot = this.#countReads(found, nearReads || 1)
    if (isHot) {
      stats.hotKeyHintsTotal++
      near.readByOther(partition)
    }
    // A near entry answers `get` too.
    const needsBytes = request.needsBytes || isHot || nearReads > 0
    respond(storedReply(needsBytes ? found : withoutBytes(found), false, isHot))
    return undefined
  }

  /**
   * Answers in parts, and each part fills a frame. One part travels while the next is made, and a large value never
   * waits behind many small ones. `respond` writes a part out before it returns, so all parts share one buffer.
   */
  #readMany({ namespace, keys, needsBytes }: MessageOf<'readMany'>, respond: Respond): undefined {
    let states: FoundState[] = []
    let ends: number[] = []
    let used = 0
    let parts = 1
    const answer = (last: boolean): void => {
      respond({ type: 'found', last, states, ends, bytes: this.#part.subarray(0, used) })
      states = []
      ends = []
      used = 0
    }
    for (const key of keys) {
      const found = this.#valueOrState(namespace, key, needsBytes)
      if (typeof found === 'string') states.push(found)
      else {
        const { bytes, negative } = found
        if (used + bytes.length > PART_BYTES_MAX) {
          if (parts++ === PARTS_MAX) break
          answer(false)
        }
        this.#part.set(bytes, used)
        used += bytes.length
        states.push(negative ? 'negative' : 'value')
      }
      ends.push(used)
    }
    answer(true)
    return undefined
  }

  #valueOrState(namespace: string, key: string, needsBytes: boolean): StoredRecord | FoundState {
    const { primary, topology } = this.#deps
    const found = primary.plainValue(namespace, key)
    if (!topology.isPrimaryOf(found?.partition ?? topology.partitionOf(namespace, key))) return 'elsewhere'
    if (found === undefined) return primary.isAbsent(namespace, key) ? 'absent' : 'alone'
    if (needsBytes && found.bytes.length > PART_BYTES_MAX) return 'alone'
    this.#countReads(found, 1)
    return needsBytes ? found : withoutBytes(found)
  }

  /** Returns whether the key is hot. */
  #countReads({ partition, namespace, key, bytes }: StoredRecord, reads: number): boolean {
    return this.#deps.near.hotKeys.asked(partition, namespace, key, bytes.length, reads)
  }
}

function withoutBytes(record: StoredRecord): StoredRecord {
  return { ...record, bytes: NO_BYTES }
}

/** The reply of a member that is not the primary of the key in its own view. */
export function notPrimary(stats: Stats): MessageOf<'notPrimary'> {
  stats.requestsMisroutedTotal++
  return { type: 'notPrimary' }
}
