/** A listener gets only messages that are published after it was added, even if older ones still wait. */
import { expect, it } from 'vitest'
import { formed, mesh, times } from '../../support/scenario.ts'

it('a new listener gets no message that its own member published earlier', async () => {
  const t = await formed(2, { seed: 8950 })
  const prices = mesh(t, 0).topic<number>('prices')
  const first: number[] = []
  const second: number[] = []
  // These messages still wait when the first listener is added.
  for (const i of times(300, i => i)) prices.publish(i)
  prices.subscribe(message => {
    if (first.push(message) === 1) prices.subscribe(later => void second.push(later))
  })
  prices.publish(300)
  await t.run('100ms')
  prices.publish(301)
  await t.run('100ms')
  expect([first, second]).toEqual([[300, 301], [301]])
})
