import { expect, it } from 'vitest'
import { Evictor } from '../../../lib/store/memory-limit.ts'
import { plant } from '../../support/plant.ts'
import { expectFoundIn } from '../planted.ts'
import { runDeploys } from './deploys.ts'

it('deploys that change the options of a cache lose no value, and bring no old one back', {
  tags: ['long']
}, async () => {
  expect((await runDeploys(3, { knobs: { rounds: 1 } })).violation).toBeUndefined()
})

it('random deploys find a backup that is no longer needed and keeps its value', { tags: ['long'] }, async () => {
  plant(Evictor.prototype, 'replacing', () => {})
  const knobs = { rounds: 1, versions: false }
  await expectFoundIn(seed => runDeploys(seed, { knobs }), /replicas converge|no old value comes back/)
})
