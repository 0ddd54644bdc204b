/**
 * Plants bugs in the partitions, one by one. The right checker must find each of them within twenty seeds.
 */
import { describe, it } from 'vitest'
import { StoreLog } from '../../../lib/replication/log.ts'
import { EMPTY_LOG } from '../../../lib/replication/state/entries.ts'
import { LogRecovery } from '../../../lib/replication/state/log-recovery.ts'
import { Partition } from '../../../lib/replication/state/partition.ts'
import { WriteAcks } from '../../../lib/replication/write-acks.ts'
import type { StoredRecord } from '../../../lib/store/record.ts'
import { Store } from '../../../lib/store/store.ts'
import { stampMs } from '../../../lib/store/version.ts'
import { plant } from '../../support/plant.ts'
import { expectFound } from '../planted.ts'

describe('the checkers find', { tags: ['long'] }, () => {
  it('a merge that replaces a newer record by an older one', async () => {
    plant(StoreLog.prototype, 'merge', function (this: StoreLog, partition, entry) {
      this.follow(partition, entry)
      return entry.record
    })
    await expectFound(/^versions rise/, { copies: true, sets: true, split: true, pause: true, lateWrites: true })
  })

  it('a write that is acknowledged before a follower has it', async () => {
    plant(WriteAcks.prototype, 'begin', (_, _write, _ms, onEnd) => {
      onEnd({ end: 'done' })
      return false
    })
    await expectFound(/^(acked writes survive|nothing unseen is replaced)/, {
      copies: true,
      shop: true,
      lateWrites: true
    })
  })

  it('a new primary that accepts the changes of the previous one', async () => {
    const { followed } = Partition.prototype
    plant(Partition.prototype, 'followed', function (this: Partition, part) {
      return followed.call(this, { ...part, epoch: { ...part.epoch, stamp: Number.MAX_SAFE_INTEGER } })
    })
    await expectFound(/^(nothing unseen is replaced|replicas converge|no stale read|only replicas hold)/, {
      copies: true,
      lateWrites: true,
      shop: true,
      loss: true
    })
  })

  it('a new primary that does not fetch what others have', async () => {
    const { handleState } = LogRecovery.prototype
    plant(LogRecovery.prototype, 'handleState', function (this: LogRecovery<Partition>, id) {
      handleState.call(this, id, EMPTY_LOG)
    })
    await expectFound(/^(joins and leaves lose nothing|replicas converge|only replicas hold)/, {
      copies: true,
      sets: true,
      leave: true,
      rolling: true,
      backups: 0
    })
  })

  it('a follower that misses one change in twenty', async () => {
    const { follow } = StoreLog.prototype
    let changes = 0
    plant(StoreLog.prototype, 'follow', function (this: StoreLog, partition, entry) {
      return ++changes % 20 === 0 || follow.call(this, partition, entry)
    })
    await expectFound(/^(all backups exist|replicas converge|acked writes survive)/, { copies: true, bulk: true })
  })

  it('a tombstone that expires after a second', async () => {
    const { put, follow } = Store.prototype
    const shortened = <R extends StoredRecord>(record: R): R =>
      record.kind === 'tombstone' ? { ...record, expiresAtMs: stampMs(record.stamp) + 1_000 } : record
    plant(Store.prototype, 'put', function (this: Store, record, ...more) {
      return put.call(this, shortened(record), ...more)
    })
    plant(Store.prototype, 'follow', function (this: Store, change, nowMs) {
      return follow.call(this, { ...change, record: shortened(change.record) }, nowMs)
    })
    await expectFound(/^(deletes stay deleted|replicas converge|all backups exist)/, {
      bulk: true,
      rolling: true,
      halfCopies: true,
      members: 4
    })
  })
})
