/** A new process takes requests at once if the others were overloaded before it came (`straggler-detector.ts`). */
import { expect, it } from 'vitest'
import { MembershipProtocol } from '../../../lib/cluster/membership/protocol.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { plant } from '../../support/plant.ts'
import { mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

const VALUE = new Uint8Array(20_000)
const NEWCOMER = 0

/** A mesh whose handover to the newcomer takes over ten seconds. `weights` are those of the other members. */
async function meshBeforeJoin(seed: number, weights: readonly number[]): Promise<Cluster> {
  const options = (index: number) => ({ weight: weights[index - 1] ?? 1, transferRate: '64kb' }) as const
  const t = await withProducts(weights.length + 1, seed, {}, { options })
  await t.until(mesh(t, NEWCOMER).leave())
  await t.until(products(t, 1).setMany(times(400, i => [`key ${i}`, VALUE])))
  return t
}

async function isReadySoon(t: Cluster): Promise<boolean> {
  const ready = watch(t, mesh(t, NEWCOMER).ready({ warm: 0.9 }))
  await t.run('6s')
  return ready.state === 'fulfilled'
}

it.each([
  { who: 'all members', weights: [1, 1, 1, 1], slow: [1, 2, 3, 4], isReady: true },
  { who: 'half of the members', weights: [1, 1, 1, 1], slow: [1, 2], isReady: true },
  { who: 'the only member', weights: [1], slow: [1], isReady: true },
  { who: 'the applications beside the data threads', weights: [0, 0, 1, 1], slow: [1, 2], isReady: true },
  { who: 'one member of four', weights: [1, 1, 1, 1], slow: [1], isReady: false },
  { who: 'no member', weights: [1, 1, 1, 1], slow: [], isReady: false }
])('if $who had been overloaded, ready before warm is $isReady', async ({ weights, slow, isReady }) => {
  const t = await meshBeforeJoin(1480, weights)
  for (const index of slow) t.slow(index, '100ms')
  await t.run('3s')
  t.restart(NEWCOMER)
  expect(await isReadySoon(t)).toBe(isReady)
})

it('an overload that begins with the join does not count, because the handover may have caused it', async () => {
  const t = await meshBeforeJoin(1481, [1, 1, 1])
  t.restart(NEWCOMER)
  for (const index of [1, 2, 3]) t.slow(index, '100ms')
  expect(await isReadySoon(t)).toBe(false)
})

it('nor does one that has ended before the join', async () => {
  const t = await meshBeforeJoin(1482, [1, 1, 1])
  for (const ms of [100, 0]) {
    for (const index of [1, 2, 3]) t.slow(index, ms)
    await t.run('2s')
  }
  t.restart(NEWCOMER)
  expect(await isReadySoon(t)).toBe(false)
})

it('with warm, ready does not wait until overloaded members agree on the view either', async () => {
  const t = await meshBeforeJoin(1483, [1, 1, 1])
  for (const index of [1, 2, 3]) t.slow(index, '100ms')
  await t.run('3s')
  t.restart(NEWCOMER)
  plant(MembershipProtocol.prototype, 'isAgreed', () => false)
  await t.until(mesh(t, NEWCOMER).ready({ members: 2, warm: 0.9, timeout: '12s' }))
  await expect(t.until(mesh(t, NEWCOMER).ready({ members: 2, timeout: '1s' }))).rejects.toThrow('do not agree yet')
})
