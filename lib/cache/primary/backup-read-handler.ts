/**
 * Serves reads from the replicas that this member keeps as a backup (requests.md Q2).
 *
 * A backup starts no refresh and stores no loaded value, because only the primary may. But if the primary is
 * unreachable, it coordinates one load of a missing value for all callers: it runs its own loader, or grants the first
 * caller a lease (loads.md F12). Callers share that load and its result for two seconds. If this member then becomes
 * primary, it reuses the result or joins the load (loads.md F4).
 */
import { decodeKey } from '../../base/codec/keys.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Respond } from '../../cluster/rpc/server.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Replicator } from '../../replication/replicator.ts'
import { freshUntil } from '../../store/lifetime.ts'
import type { Store } from '../../store/store.ts'
import { isFreshEnough, storedReply } from '../loading/load-result-handler.ts'
import type { Primary } from './primary.ts'

export interface BackupReadHandlerDeps extends Pick<Context, 'meshClock' | 'server'> {
  readonly store: Store
  readonly primary: Primary
  readonly replicator: Pick<Replicator, 'copiedUpTo' | 'isCopyUsable'>
}

type BackupRead = MessageOf<'readBackup'>

export class BackupReadHandler {
  readonly #deps: BackupReadHandlerDeps

  constructor(deps: BackupReadHandlerDeps) {
    this.#deps = deps
    deps.server.handle('readBackup', (peer, request, respond) => this.#read(peer, request, respond))
  }

  /** The reply with the stored value, fresh or stale. Undefined if there is none, or if the replica may be too old. */
  hitFor(request: BackupRead): MessageOf<'hit'> | undefined {
    const { namespace, key, freshness, seenStamp, mayLoad } = request
    const { primary, replicator, meshClock } = this.#deps
    const found = freshness === 'refresh' ? undefined : primary.stored(namespace, key)
    if (found === undefined || !replicator.isCopyUsable(found.partition, mayLoad)) return undefined
    // `seenStamp` is per partition, and may belong to another key. An older record is therefore acceptable if this
    // replica has all changes up to that stamp (requests.md Q6).
    const isRecent = found.stamp >= seenStamp || replicator.copiedUpTo(found.partition) >= seenStamp
    if (!isRecent) return undefined
    const nowMs = meshClock.now()
    return isFreshEnough(found, request, nowMs) ? storedReply(found, freshUntil(found) <= nowMs) : undefined
  }

  /** Whether this member holds a later version of the key than `stamp`. */
  isOutdated(namespace: string, key: string, stamp: number): boolean {
    return this.#deps.store.stampOf(namespace, key) > stamp
  }

  #read(peer: PeerId, request: BackupRead, respond: Respond): Cancel | undefined {
    const found = this.hitFor(request)
    if (found !== undefined || !request.mayLoad || request.mode !== 'load') {
      respond(found ?? { type: 'absent' })
      return undefined
    }
    const { loadCoordinator } = this.#deps.primary
    // An invalid key throws here, before anything has changed.
    decodeKey(request.key)
    respond({ type: 'waiting' })
    const definition = loadCoordinator.loaderFor(request.namespace, { peer, mode: 'load' })
    const run = definition && { definition, loader: definition }
    return loadCoordinator.loadLocally(peer, { ...request, run }, respond)
  }
}
