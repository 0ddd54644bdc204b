import { expect, it, vi } from 'vitest'
import { turn } from '../../../../lib/adapters/node-runtime.ts'
import { noLog } from '../../../../lib/base/ports/runtime.ts'
import { Discovery } from '../../../../lib/cluster/discovery/discovery.ts'
import { seededRandom } from '../../../../lib/sim/world.ts'
import { fake } from '../../../support/fake-context.ts'
import { ManualClock } from '../rpc/manual-clock.ts'

it.each([
  ['reports its result', false, 1],
  ['reports nothing if the member has left meanwhile', true, 0]
])('a round of discovery %s', async (_, leaves, reports) => {
  const clock = new ManualClock()
  const onRoundCompleted = vi.fn()
  let answer = (_addresses: string[]): void => {}
  const found = new Promise<string[]>(resolve => {
    answer = resolve
  })
  const discovery = new Discovery(
    fake({
      mesh: 'm',
      clock,
      random: seededRandom(1),
      log: noLog,
      transport: fake({ self: 'self' }),
      sources: [{ name: 'slow', find: () => found }],
      others: () => 1,
      isOther: () => true,
      isKnown: () => true,
      onRoundCompleted
    })
  )
  await discovery.start([])
  if (leaves) await discovery.stop()
  answer([])
  await turn()
  clock.endTurn()
  expect(onRoundCompleted).toHaveBeenCalledTimes(reports)
})
