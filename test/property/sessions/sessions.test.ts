/**
 * A session behind the mesh behaves as it does in its store alone. Each random history of requests is played twice with
 * the real framework: behind a simulated mesh, and against the store alone. After each step, the requests must see the
 * same, and the stores must hold the same. `store-alone.ts` has the differences that the guide lists.
 *
 * `SEED=7 HISTORIES=5000 npm run only -- --mode quick test/property/sessions` runs a longer campaign.
 */
import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { SEED } from '../../support/run-seed.ts'
import { compare } from './comparison.ts'
import { history } from './history.ts'

const given = process.env.HISTORIES ?? '300'
if (!/^[1-9]\d{0,4}$/.test(given))
  throw new Error(`Expected HISTORIES to be a whole number from 1 to 99999, got '${given}'. Write HISTORIES=5000.`)

async function expectNoDifference(numRuns: number, seed: number): Promise<void> {
  const total = { steps: 0, comparedSteps: 0 }
  const property = fc.asyncProperty(history, async each => {
    const { steps, comparedSteps } = await compare(each)
    total.steps += steps
    total.comparedSteps += comparedSteps
  })
  await fc.assert(property, { numRuns, seed })
  // A comparison stops where a session is about to expire on one side. That must remain the exception.
  expect(total.comparedSteps / total.steps).toBeGreaterThan(0.9)
}

it('a few histories have the same outcome as with the store alone', () => expectNoDifference(40, SEED))

it('many more have too', { tags: ['long'], timeout: Number(given) * 2_000 + 600_000 }, () =>
  expectNoDifference(Number(given), -SEED)
)
