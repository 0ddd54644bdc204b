/**
 * Lists the keys that this member is primary of, in pages. A page consists of whole partitions, so the cursor is a
 * partition number, and any member can continue from it.
 *
 * A key that exists throughout the scan is listed exactly once, even while partitions move: a page ends before a
 * partition that is still syncing, and the next page waits for its records.
 */
import { isInRange, rangeOf } from '../../base/codec/keys.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Replicator } from '../../replication/replicator.ts'
import type { Store } from '../../store/store.ts'
import { notPrimary } from './read-handler.ts'

/** Once a page has this many keys or characters, no further partition is added to it. */
export const KEYS_PER_PAGE = 1_024
const CHARACTERS_PER_PAGE = 16 * 1024
/** A page also ends after this many records were scanned, because few may match and the scan blocks reads. */
const RECORDS_PER_PAGE = 32_768

/** Maximum wait for a syncing partition. After that, the records of members that have not replied are left out. */
export const SYNCING_MS_MAX = 1_500

export interface ScanHandlerDeps extends Pick<Context, 'meshClock' | 'server' | 'stats' | 'topology'> {
  readonly store: Store
  readonly replicator: Pick<Replicator, 'isSyncing' | 'whenReady'>
}

type Reply = MessageOf<'page' | 'notPrimary'>

export class ScanHandler {
  readonly #deps: ScanHandlerDeps

  constructor(deps: ScanHandlerDeps) {
    this.#deps = deps
    deps.server.handle('keys', (_, request, respond) => {
      this.#answer(request, respond)
      return undefined
    })
  }

  #answer(request: MessageOf<'keys'>, respond: (reply: Reply) => void): void {
    const { topology, replicator } = this.#deps
    let first = request.partition
    while (first < PARTITIONS && !topology.isPrimaryOf(first)) first++
    const answer = (isReady: boolean): void => respond(this.#page(request, isReady ? -1 : first))
    if (first === PARTITIONS || !replicator.whenReady(first, 'complete', SYNCING_MS_MAX, answer)) answer(true)
  }

  /** `timedOutPartition` is listed even though it is syncing and may lack records. It is -1 if there is none. */
  #page(request: MessageOf<'keys'>, timedOutPartition: number): Reply {
    const { store, stats, meshClock, topology, replicator } = this.#deps
    // The view determines which partitions a page covers, so both members need the same view.
    if (request.viewHash !== topology.viewHash()) return notPrimary(stats)
    const { namespace, prefix } = request
    const range = rangeOf(prefix)
    // All keys of the range begin with this string.
    const commonPrefix = range.exact === undefined ? range.under : range.exact.slice(0, -1)
    const nowMs = meshClock.now()
    const keys: string[] = []
    let characters = 0
    let recordsSeen = 0
    for (let partition = request.partition; partition < PARTITIONS; partition++) {
      if (!topology.isPrimaryOf(partition)) continue
      const isFull = keys.length >= KEYS_PER_PAGE || characters >= CHARACTERS_PER_PAGE
      const mustWait = partition !== timedOutPartition && replicator.isSyncing(partition)
      if (isFull || recordsSeen >= RECORDS_PER_PAGE || mustWait) return { type: 'page', keys, partition }
      recordsSeen += store.countOf(partition, 0)
      for (const key of store.keysIn(namespace, partition, commonPrefix, nowMs)) {
        if (!isInRange(key, range)) continue
        keys.push(key)
        characters += key.length
      }
    }
    return { type: 'page', keys, partition: PARTITIONS }
  }
}
