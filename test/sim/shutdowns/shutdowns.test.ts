import { expect, it } from 'vitest'
import { LocalLog } from '../../../lib/replication/state/local-log.ts'
import { plant } from '../../support/plant.ts'
import { expectFoundIn } from '../planted.ts'
import { runShutdowns } from './shutdowns.ts'

it('members that all leave under writes hand over no old value', { tags: ['long'] }, async () => {
  expect((await runShutdowns(1)).violation).toBeUndefined()
})

it('shutdowns find a member that keeps its last changes to itself', { tags: ['long'] }, async () => {
  plant(LocalLog.prototype, 'lastPartFor', () => undefined)
  const knobs = { size: 3, successors: 1, backups: 2, leaveSpanMs: 0, startSpanMs: 2_500, blockMsMax: 0 }
  await expectFoundIn(seed => runShutdowns(seed, { knobs }), /no old value comes back|the origin gets each update/)
})
