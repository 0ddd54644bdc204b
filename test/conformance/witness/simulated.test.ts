/** The witness of the simulator, in virtual time. */
import { onTestFinished } from 'vitest'
import { turn } from '../../../lib/adapters/node-runtime.ts'
import { SimWitness } from '../../../lib/sim/witness.ts'
import { Process, seededRandom, World } from '../../../lib/sim/world.ts'
import { settleInVirtualTime } from '../sim-world.ts'
import { witnessSuite } from './witness.suite.ts'

witnessSuite('simulated', () => {
  const world = new World(turn)
  let isFinished = false
  const passingTime = settleInVirtualTime(world)(() => isFinished, 'the test ends')
  onTestFinished(() => {
    isFinished = true
    return passingTime
  })
  return new SimWitness(world, seededRandom('conformance')).usedBy(new Process('one', 0))
})
