/**
 * Plants bugs in the partitions, one by one. The right checker must find each of them within twenty seeds. A search
 * fixes only the knobs that its bug needs, and the seed chooses the others.
 */
import { describe, it } from 'vitest'
import { EMPTY_LOG } from '../../lib/partition/entries.ts'
import { StoreLog } from '../../lib/partition/log.ts'
import { Partition } from '../../lib/partition/partition.ts'
import { WriteAcks } from '../../lib/partition/write-acks.ts'
import type { StoredRecord } from '../../lib/store/record.ts'
import { Store } from '../../lib/store/store.ts'
import { stampMs } from '../../lib/store/version.ts'
import { plant } from '../plant.ts'
import { expectFound } from './planted.ts'

const WITH_BACKUPS = { copies: true, pressure: false, linger: false }
const WITHOUT_FAULTS = {
  ...WITH_BACKUPS,
  ...{ crash: false, split: false, oneWay: false, pause: false, loss: false, lostLinks: false },
  ...{ powerLoss: false, brokenPaths: false, slowLoops: false, lateWrites: false }
}
const ONLY_LEAVES = { ...WITHOUT_FAULTS, leave: true, rolling: true }
const ONLY_LATE_WRITES = { ...WITHOUT_FAULTS, leave: false, rolling: false, lateWrites: true, shop: true }

describe('the checkers find', { tags: ['long'] }, () => {
  it('a merge that replaces a newer record by an older one', async () => {
    plant(StoreLog.prototype, 'merge', function (this: StoreLog, partition, entry) {
      this.follow(partition, entry)
      return entry.record
    })
    await expectFound(/^versions rise/, { from: 2, knobs: WITH_BACKUPS })
  })

  it('a write that is acknowledged before a follower has it', async () => {
    plant(WriteAcks.prototype, 'begin', (_, { backupAcks }, _ms, onEnd) =>
      onEnd({ end: 'done', acked: backupAcks, wanted: backupAcks, missing: [] })
    )
    await expectFound(/^(acked writes survive|nothing unseen is replaced)/, {
      from: 30,
      knobs: { ...WITH_BACKUPS, crash: true, acks: 1, shop: true, lateWrites: false, split: false, oneWay: false }
    })
  })

  it('a new primary that accepts the changes of the previous one', async () => {
    const { followed } = Partition.prototype
    plant(Partition.prototype, 'followed', function (this: Partition, part) {
      return followed.call(this, { ...part, epoch: { ...part.epoch, stamp: Number.MAX_SAFE_INTEGER } })
    })
    await expectFound(/^(nothing unseen is replaced|replicas converge|no stale read|only replicas hold)/, {
      knobs: ONLY_LATE_WRITES
    })
  })

  it('a new primary that does not fetch what others have', async () => {
    const { answered } = Partition.prototype
    plant(Partition.prototype, 'answered', function (this: Partition, id) {
      answered.call(this, id, EMPTY_LOG)
    })
    await expectFound(/^(joins and leaves lose nothing|replicas converge)/, {
      from: 28,
      knobs: { ...ONLY_LEAVES, backups: 0 }
    })
  })

  it('a follower that misses one change in twenty', async () => {
    const { follow } = StoreLog.prototype
    let changes = 0
    plant(StoreLog.prototype, 'follow', function (this: StoreLog, partition, entry) {
      return ++changes % 20 === 0 || follow.call(this, partition, entry)
    })
    await expectFound(/^(all backups exist|replicas converge|acked writes survive)/)
  })

  it('a tombstone that ends after a second', async () => {
    const { put, follow } = Store.prototype
    const shortened = <R extends StoredRecord>(record: R): R =>
      record.kind === 'tombstone' ? { ...record, expiresAtMs: stampMs(record.stamp) + 1_000 } : record
    plant(Store.prototype, 'put', function (this: Store, record, ...more) {
      return put.call(this, shortened(record), ...more)
    })
    plant(Store.prototype, 'follow', function (this: Store, change, nowMs) {
      return follow.call(this, { ...change, record: shortened(change.record) }, nowMs)
    })
    await expectFound(/^(deletes stay deleted|replicas converge|all backups exist)/)
  })
})
