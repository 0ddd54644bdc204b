/** @module-tag long */
import { expect, it } from 'vitest'
import { BackupPressure } from '../../lib/replication/backup-pressure.ts'
import { plant } from '../support/plant.ts'
import { withSeeds } from '../support/seeds.ts'
import { runFull } from './full.ts'
import { expectFoundIn } from './planted.ts'

withSeeds('a full cache costs a small one neither values nor backups', { from: 1, count: 3 }, async seed => {
  expect((await runFull(seed)).violation, `replay: npm run sim -- --full --seed ${seed}`).toBeUndefined()
})

it('full histories find a primary that ignores a full backup', async () => {
  const knobs = { members: 3, hosts: 2, bulkBackups: 1, bulkBytes: 4_000, events: ['restartAll'] } as const
  expect((await runFull(1, { knobs })).violation).toBeUndefined()
  plant(BackupPressure.prototype, 'makeRoom', () => {})
  await expectFoundIn(seed => runFull(seed, { knobs }), /all backups exist/)
})
