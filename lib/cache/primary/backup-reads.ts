/**
 * Answers reads from the copies that this member keeps as a backup (PROTOCOL Q2).
 *
 * A backup only answers. It begins no refresh, grants no lease and stores no load, because the primary decides about
 * that. If the primary cannot be reached, a backup may load a missing value for all callers. They share the load, and
 * its result for two seconds. If this member becomes primary, it uses that result or joins the load (PROTOCOL F4).
 */
import { decodeKey } from '../../base/codec/keys.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { CallFailed } from '../../cluster/rpc/client.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Respond } from '../../cluster/rpc/server.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Partitions } from '../../replication/partitions.ts'
import { freshUntil } from '../../store/lifetime.ts'
import type { Store } from '../../store/store.ts'
import { isGoodEnough, storedReply } from '../loading/load-results.ts'
import type { Primary } from './primary.ts'

export interface BackupReadsDeps
  extends Pick<Context, 'meshClock' | 'client' | 'server' | 'topology' | 'catalog' | 'versions'> {
  readonly store: Store
  readonly primary: Primary
  readonly partitions: Pick<Partitions, 'copiedUpTo' | 'isCopyUsable'>
}

type BackupRead = MessageOf<'readBackup'>

export class BackupReads {
  readonly #deps: BackupReadsDeps

  constructor(deps: BackupReadsDeps) {
    this.#deps = deps
    deps.server.handle('readBackup', (peer, request, respond) => this.#read(peer, request, respond))
  }

  /** The value for a read, stale or not. Undefined if there is none, or if the copy may be too old. */
  hitFor(request: BackupRead): MessageOf<'hit'> | undefined {
    const { namespace, key, freshness, seenStamp, mayLoad } = request
    const { primary, partitions, meshClock } = this.#deps
    const found = freshness === 'refresh' ? undefined : primary.stored(namespace, key)
    if (found === undefined || !partitions.isCopyUsable(found.partition, mayLoad)) return undefined
    // `seenStamp` can belong to another key. So an older record will do, if the copy has all changes up to there.
    const isRecent = found.stamp >= seenStamp || partitions.copiedUpTo(found.partition) >= seenStamp
    if (!isRecent) return undefined
    const nowMs = meshClock.now()
    return isGoodEnough(found, request, nowMs) ? storedReply(found, freshUntil(found) <= nowMs) : undefined
  }

  /** This member has a later version of the key itself. */
  isOutdated(namespace: string, key: string, stamp: number): boolean {
    return this.#deps.store.stampOf(namespace, key) > stamp
  }

  #read(peer: PeerId, request: BackupRead, respond: Respond): Cancel | undefined {
    const { catalog, versions, topology, primary } = this.#deps
    const found = this.hitFor(request)
    if (found === undefined && request.mayLoad && request.mode === 'load') {
      const definition = catalog.definition(request.namespace)
      if (definition?.load !== undefined) {
        // An invalid key throws here, before anything has changed.
        decodeKey(request.key)
        respond({ type: 'waiting' })
        return primary.loads.loadLocally(peer, { ...request, definition, loader: definition }, respond)
      }
      // A member that has not declared the cache leaves the load to one with a loader.
      const loaders = definition === undefined ? versions.loadersOf(request.namespace) : []
      const loader = loaders.find(id => topology.isHealthy(id))
      if (loader !== undefined) return this.#loadAt(loader, request, respond)
    }
    respond(found ?? { type: 'absent' })
    return undefined
  }

  /** That member loads for all callers. If it does not answer, each caller loads. */
  #loadAt(loader: PeerId, request: BackupRead, respond: Respond): Cancel {
    const { client, versions } = this.#deps
    respond({ type: 'waiting' })
    const loadMs = versions.loadWaitMs(request.namespace, loader)
    const limits = { timeoutMs: client.answersWithinMs(loader), loadMs }
    const call = client.begin(loader, request, limits, reply =>
      respond(reply instanceof CallFailed ? { type: 'absent' } : reply)
    )
    return () => client.cancel(call)
  }
}
