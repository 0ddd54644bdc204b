/**
 * Write-through and write-behind: the writes of a cache with a `writer` reach the origin too.
 *
 *   the caller         ─▶ the primary ─────────┬─ through: `fencing-tokens.ts` ─┬─ `moved-writes.ts`
 *   `origin-writes.ts`    `origin-changes.ts`  └─ behind: `write-behind.ts` ────┘
 */
import { errorText } from '../../base/thrown.ts'
import { cacheNameOf } from '../../cluster/topology/cache-definition.ts'
import type { Modules } from '../../member/build-member.ts'
import type { Feature } from '../../member/feature.ts'
import { freshUntil } from '../../store/lifetime.ts'
import type { StoredRecord } from '../../store/record.ts'
import { sendsValues } from '../../store/region-mode.ts'
import { stampMs, stampOf } from '../../store/version.ts'
import { FencingTokens } from './fencing-tokens.ts'
import { MovedWrites, type OpenWrite } from './moved-writes.ts'
import { OriginChanges } from './origin-changes.ts'
import { OriginWrites } from './origin-writes.ts'
import { type PendingWrite, WriteBehind, type WriteBehindDeps } from './write-behind.ts'

/**
 * An origin write that lands later than this is sent to the other regions again. They may have loaded the key from
 * their own origin meanwhile, and got the old row (regions.md R6).
 */
const LATE_MS = 5_000

export function originWrites(modules: Modules): Feature {
  const { random, topology, links } = modules
  const onAbandoned = (write: OpenWrite) => reportAbandoned(modules, write)
  const moved = new MovedWrites({ ...modules, onAbandoned })
  const later = laterWrites(modules)
  const onWritten = (write: PendingWrite) =>
    later.wasAwaySince(write) && !later.isReplaced(write)
      ? reportOriginWrite(modules, asCached(modules, write), 'self too')
      : reportOriginWrite(modules, write)
  const behind = new WriteBehind({ ...modules, ...later, random: random.fork('behind'), moved, onWritten })
  const tokens = new FencingTokens({ ...modules, random: random.fork('owner'), moved, onAbandoned })
  const writes = new OriginWrites({ ...modules, random: random.fork('writes'), tokens })
  /** The open tokens, if no data member will remain to take them back. The files would keep their keys' old values. */
  const stranded = (): OpenWrite[] =>
    topology.members().every(({ nextWeight }) => nextWeight === 0) ? [...tokens.writes(), ...moved.tokens()] : []
  const hasPendingWork = (): boolean => behind.size > 0 || !tokens.isEmpty || writes.running > 0
  links.listen(['originWriteAwaited'], (_, notice) => behind.awaitedElsewhere(notice))
  return {
    calls: { writeWithOrigin: (...call) => writes.run(...call) },
    changes: new OriginChanges({ ...modules, behind, tokens, moved }),
    loads: {
      isOriginWritePending: (namespace, key) => behind.isPending(namespace, key),
      whenWritten: (namespace, key, onEnd) => behind.whenWritten(namespace, key, onEnd)
    },
    lifecycle: {
      gauges: () => ({ originWritesPending: behind.size }),
      tableChanged: () => {
        behind.tableChanged()
        tokens.tableChanged()
      },
      needsTime: hasPendingWork,
      leaving: deadlineMs => behind.beginLeaving(deadlineMs),
      // Refuse new write-throughs, or a steady stream of them would always keep a token open.
      callsEnded: () => {
        writes.isClosing = stranded().length > 0
      },
      needsPrimary: () => stranded().length > 0,
      resigning: () => {
        for (const write of stranded()) if (topology.isPrimaryOf(write.partition)) void onAbandoned(write)
      },
      resigned: async () => {
        writes.isClosing = true
      },
      hasPendingWork,
      stop: () => {
        behind.stop()
        tokens.stop()
        moved.stop()
      }
    }
  }
}

interface LaterWrites extends Pick<WriteBehindDeps, 'mayBeReplaced' | 'isReplaced'> {
  wasAwaySince(write: OpenWrite): boolean
}

/**
 * Detects queued writes that other members have superseded while they considered this member dead. It receives their
 * writes when it takes over its keys again (membership.md M7).
 */
function laterWrites(modules: Modules): LaterWrites {
  const { membership, meshClock, topology, replicator, store, versions } = modules
  let backStamp = 0
  membership.declaredDead.on(() => {
    backStamp = stampOf(meshClock.now())
  })
  return {
    wasAwaySince: ({ stamp }) => stamp < backStamp,
    mayBeReplaced: ({ partition, stamp }) =>
      !topology.isCertain() || (stamp < backStamp && replicator.isSyncing(partition)),
    isReplaced: write =>
      write.stamp < backStamp &&
      topology.versionsOf(write.namespace).some(version => {
        const found = store.record(version, write.key)
        // A change after the return has waited for this write, or is a merge.
        if (found === undefined || found.stamp <= write.stamp || found.stamp > backStamp) return false
        return changesRow(found, write) && versions.membersThat(version, ({ hasWriter }) => hasWriter).length > 0
      })
  }
}

/** Whether the change that has left this record gives the origin another row than the write does. */
function changesRow(found: StoredRecord, { namespace, bytes }: PendingWrite): boolean {
  if (!found.isForRegions) return false
  // An invalidation leaves a tombstone too, but does not write to the origin.
  if (found.kind === 'tombstone') return found.negative && bytes !== undefined
  // A soft delete does not write to the origin. In another version of the cache, it may have been applied to an old row
  // that was loaded there.
  if (found.namespace !== namespace && freshUntil(found) <= stampMs(found.stamp)) return false
  // A `touch` or a soft delete gives the same value a later version, and does not write to the origin.
  return bytes === undefined || Buffer.compare(bytes, found.bytes) !== 0
}

/** A `touch` may have given the same value a later version. The primary must not take that for an old row. */
function asCached({ store }: Modules, write: PendingWrite): OpenWrite {
  const found = store.record(write.namespace, write.key)
  const isSame = found?.kind === 'value' && write.bytes !== undefined && Buffer.compare(write.bytes, found.bytes) === 0
  return isSame ? { ...write, stamp: found.stamp } : write
}

/**
 * Reports an abandoned token. A primary applies that directly, because a request could be refused if the death of the
 * caller has left too few members for a quorum.
 */
function reportAbandoned(modules: Modules, write: OpenWrite): Promise<void> | undefined {
  const { namespace, key, partition, stamp } = write
  if (!modules.topology.isPrimaryOf(partition)) return reportOriginWrite(modules, write)
  modules.primary.apply({ type: 'originWritten', namespace, key, stamp })
  return undefined
}

/**
 * Notifies the primary that a write has reached the origin, because the old row may have been loaded meanwhile. Returns
 * undefined if that is unnecessary: this member is the primary, and no other region may have loaded the row.
 */
function reportOriginWrite(
  { writeClient, topology, meshClock, settings, versions, timeoutMs, throttledLog }: Modules,
  { namespace, key, partition, stamp }: OpenWrite,
  whom: 'others' | 'self too' = 'others'
): Promise<void> | undefined {
  const isLate = meshClock.now() - stampMs(stamp) > LATE_MS
  const mustNotifyRegions = isLate && settings.regions.size > 0 && !sendsValues(versions.regionsOf(namespace))
  const primary = topology.primaryOf(partition) ?? topology.self
  if (primary === topology.self && whom === 'others' && !mustNotifyRegions) return undefined
  const notice = { type: 'originWritten', namespace, key, stamp } as const
  return writeClient.run({ name: cacheNameOf(namespace) }, notice, timeoutMs).then(
    () => {},
    (err: unknown) => {
      // All data members have left meanwhile, so none serves the old value.
      if (topology.primaryOf(partition) === undefined && !mustNotifyRegions) return
      const message = `a value was written to the origin late, and its primary may still serve the old one, because it could not be told: ${errorText(err)}`
      throttledLog.warn(
        { err, type: `late origin writes of ${namespace}`, code: 'CACHEMESH_LATE_ORIGIN_WRITE' },
        message
      )
    }
  )
}
