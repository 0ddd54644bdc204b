import { expect, it } from 'vitest'
import { Evictor } from '../../lib/store/memory-limit.ts'
import { plant } from '../plant.ts'
import { runDeploys } from './deploys.ts'

it('deploys that change the options of a cache lose no value, and bring no old one back', async () => {
  expect((await runDeploys(3, { knobs: { rounds: 1 } })).violation).toBeUndefined()
})

it('random deploys find a backup that is no longer needed and keeps its value', { tags: ['long'] }, async () => {
  plant(Evictor.prototype, 'replacing', () => {})
  let violation: Error | undefined
  const knobs = { rounds: 1, versions: false }
  for (let seed = 5; seed < 25 && violation === undefined; seed++)
    violation = (await runDeploys(seed, { knobs })).violation
  expect(violation?.message).toMatch(/replicas converge|no old value comes back/)
})
