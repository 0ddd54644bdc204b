/** @module-tag long */

import { expect, it } from 'vitest'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import { BackupPressure } from '../../../lib/replication/backup-pressure.ts'
import { StoreLog } from '../../../lib/replication/log.ts'
import { plant } from '../../support/plant.ts'
import { withSeeds } from '../../support/seeds.ts'
import { expectFoundIn } from '../planted.ts'
import { replayCommand } from '../replay.ts'
import { runFull } from './full.ts'

withSeeds('a full cache costs a small one neither values nor backups', { from: 1, count: 3 }, async seed => {
  expect((await runFull(seed)).violation, replayCommand(seed, 'full')).toBeUndefined()
})

it('full histories find a primary that ignores a full backup', async () => {
  const knobs = {
    members: 3,
    hosts: 2,
    bulkBackups: 1,
    bulkBytes: 4_000,
    loads: false,
    events: ['restartAll']
  } as const
  expect((await runFull(1, { knobs })).violation).toBeUndefined()
  plant(BackupPressure.prototype, 'makeRoom', () => {})
  await expectFoundIn(seed => runFull(seed, { knobs }), /all backups exist/)
})

it('full histories find a backup that keeps a row which its primary has evicted or replaced', async () => {
  const knobs = {
    members: 3,
    loads: true,
    persist: false,
    bulkBytes: 16_000,
    bulkWrites: 0,
    events: ['crash']
  } as const
  const { dropNamed } = StoreLog.prototype
  plant(StoreLog.prototype, 'dropNamed', function (this: StoreLog, partition, evicted) {
    const others = evicted.filter(({ namespace }) => namespace !== namespaceOf('rows', 1))
    dropNamed.call(this, partition, others)
  })
  await expectFoundIn(seed => runFull(seed, { knobs }), /^(no old value comes back|no replica keeps an old value)/)
})
