/**
 * Plants bugs that users would notice first: reads that fail, values that are replaced, sessions that expire. The right
 * checker must find each of them.
 */
import { describe, it } from 'vitest'
import { MeshError } from '../../../lib/base/errors.ts'
import { ReadCoalescer } from '../../../lib/cache/client/read-coalescer.ts'
import { MonotonicReads } from '../../../lib/cache/client/read-request.ts'
import { BackupReadHandler } from '../../../lib/cache/primary/backup-read-handler.ts'
import { DerivedValues } from '../../../lib/cache/primary/derived-values.ts'
import { WriteHandler } from '../../../lib/cache/primary/write-handler.ts'
import { Topology } from '../../../lib/cluster/topology/topology.ts'
import { Replicator } from '../../../lib/replication/replicator.ts'
import { Partition } from '../../../lib/replication/state/partition.ts'
import { Store } from '../../../lib/store/store.ts'
import { plant } from '../../support/plant.ts'
import { expectFound } from '../planted.ts'

const SHOP = { shop: true, copies: true }
const RENEWALS = { shop: true, renewals: true }
const STALLS_IN_DEPLOYS = { ...RENEWALS, stalls: true, leave: true, rolling: true, members: 4 }

/** A bug cannot be planted in the private method that goes through the partitions, so it is planted in what that one asks. */
function isInSoftClear(): boolean {
  return new Error('who asks').stack?.includes('#walk') === true
}

describe('the checkers find', { tags: ['long'] }, () => {
  it('a read that sometimes fails and does not load', async () => {
    const { read } = ReadCoalescer.prototype
    let reads = 0
    plant(ReadCoalescer.prototype, 'read', function (this: ReadCoalescer, ...request) {
      if (++reads % 20 === 0) return Promise.reject(new MeshError('ERR_MESH_UNAVAILABLE', 'planted'))
      return read.apply(this, request)
    })
    await expectFound(/^a loader is enough/, SHOP)
  })

  it('a reader that neither asks backups nor waits for a new primary', async () => {
    const { replicasOf, nextChange } = Topology.prototype
    plant(Topology.prototype, 'replicasOf', function (this: Topology, partition, backups) {
      // Followers still get their copies.
      return replicasOf.call(this, partition, backups === undefined ? undefined : 0)
    })
    plant(Topology.prototype, 'nextChange', function (this: Topology, ms) {
      // A member that joins or leaves waits for changes too.
      if (this.state !== 'ready') return nextChange.call(this, ms)
      return Promise.reject(new MeshError('ERR_MESH_UNAVAILABLE', 'planted'))
    })
    await expectFound(/^reachable values are read/, { ...SHOP, powerLoss: true })
  })

  it('a new primary that treats the records it still lacks as absent', async () => {
    plant(Replicator.prototype, 'isSyncing', () => false)
    // The invariants would object first, but this test is about what the applications see.
    plant(Partition.prototype, 'checkInvariants', () => {})
    await expectFound(/^(nothing unseen is replaced|acked writes survive|versions rise)/, {
      ...SHOP,
      pause: true,
      lateWrites: true
    })
  })

  it('a backup that ignores a touch', async () => {
    const { follow } = Store.prototype
    plant(Store.prototype, 'follow', function (this: Store, change, nowMs) {
      const { namespace, key, stamp } = change.record
      return this.stampOf(namespace, key) === stamp || follow.call(this, change, nowMs)
    })
    await expectFound(/^a touch lasts/, { shop: true, rolling: true })
  })

  it('a clear that leaves the values that were renewed meanwhile', async () => {
    plant(DerivedValues.prototype, 'since', () => [])
    await expectFound(/^old values stay gone/, RENEWALS)
  })

  it('a touch or a soft delete that does not wait for newer records', async () => {
    const { handle } = WriteHandler.prototype
    const { isSyncing, whenReady } = Replicator.prototype
    let isRenewal = false
    plant(WriteHandler.prototype, 'handle', function (this: WriteHandler, peer, signed, respond) {
      isRenewal = signed.change.type === 'touch' || signed.change.type === 'remove'
      handle.call(this, peer, signed, respond)
      isRenewal = false
    })
    plant(Replicator.prototype, 'isSyncing', function (this: Replicator, partition) {
      return isRenewal ? !this.isCaughtUp(partition) : isSyncing.call(this, partition)
    })
    plant(Replicator.prototype, 'whenReady', function (this: Replicator, partition, until, ...rest) {
      return whenReady.call(this, partition, isRenewal ? 'caughtUp' : until, ...rest)
    })
    await expectFound(/^old values stay gone/, STALLS_IN_DEPLOYS)
  })

  it('a soft clear that does not wait for newer records', async () => {
    const { isSyncing } = Replicator.prototype
    plant(Replicator.prototype, 'isSyncing', function (this: Replicator, partition) {
      return isSyncing.call(this, partition) && !isInSoftClear()
    })
    await expectFound(/^old values stay gone/, STALLS_IN_DEPLOYS)
  })

  it('a soft clear that goes on after its member has paused', async () => {
    const { isCertain } = Topology.prototype
    plant(Topology.prototype, 'isCertain', function (this: Topology) {
      return isCertain.call(this) || isInSoftClear()
    })
    // A member that wakes reads its sockets before its late timers, and usually learns in time that its keys have moved.
    await expectFound(/^old values stay gone/, { ...RENEWALS, lateWrites: true, lostLinks: true, slowLoops: true })
  })

  it('a backup that answers with an older version than its reader has seen', async () => {
    plant(MonotonicReads.prototype, 'seenStamp', () => 0)
    plant(BackupReadHandler.prototype, 'isOutdated', () => false)
    await expectFound(/^backups go forward/, { copies: true, split: true, oneWay: true, backups: 2 })
  })

  it('a backup that answers with a lower count than its reader has added', async () => {
    plant(MonotonicReads.prototype, 'seen', () => {})
    await expectFound(/^reads go forward/, { counts: true, commands: true, lostLinks: true, members: 2 })
  })
})
