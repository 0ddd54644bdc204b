/**
 * Lists the keys of this member in pages of whole partitions. So any member can continue with the next partition.
 *
 * A key that exists the whole time is listed exactly once, also while partitions move: a page ends before a partition
 * whose records are still on their way, and the next page waits for them.
 */
import { isInRange, rangeOf } from '../../base/codec/keys.ts'
import { PARTITIONS } from '../../cluster/placement/hash.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Replicator } from '../../replication/replicator.ts'
import type { Store } from '../../store/store.ts'
import { notPrimary } from './read-handler.ts'

/** With so many keys or characters, no other partition follows. */
export const KEYS_PER_PAGE = 1_024
const CHARACTERS_PER_PAGE = 16 * 1024
/** A page also ends after it has looked at so many records. Few of them may be wanted, and reads wait for the page. */
const RECORDS_PER_PAGE = 32_768

/** The records of a member that does not answer are left out after this time. */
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

  /** `anyway` is a partition that is listed although it may lack records. */
  #page(request: MessageOf<'keys'>, anyway: number): Reply {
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
      const mustWait = partition !== anyway && replicator.isSyncing(partition)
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
