import { expect, it, vi } from 'vitest'
import { Process } from '../../../lib/sim/world.ts'
import { SimWorld } from '../../conformance/sim-world.ts'

it.each(['crashed', 'stopped'])('the dial of a member that has %s meanwhile makes no link', async end => {
  const { world, network } = new SimWorld()
  const from = network.transport(new Process('from', 0), 'from', undefined)
  const to = network.transport(new Process('to', 0), 'to', 'to:7700')
  const events = { onUp: vi.fn(), onDown: vi.fn(), onFrame: vi.fn(), onDrain: vi.fn() }
  await Promise.all([from.start(events), to.start(events)])
  void Promise.allSettled([from.connect('to:7700')])
  if (end === 'crashed') from.process.alive = false
  else void from.stop()
  await world.run(100)
  expect(events.onUp).not.toHaveBeenCalled()
})
