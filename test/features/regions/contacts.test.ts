/** How a member finds a contact in another region, and keeps it. */
import { expect, it } from 'vitest'
import type { Discovery } from '../../../lib/ports/discovery.ts'
import { formed, newcomer } from '../../scenario/story.ts'

/** The first process of eu looks for the other region with these sources, and makes a change. */
async function started(us: readonly Discovery[]) {
  const t = await formed(1, { seed: 1, options: { region: 'us' } })
  const member = newcomer(t, { name: 'nobody', find: () => [] }, { options: { region: 'eu', regions: { us } } })
  const warnings: string[] = []
  member.on('warning', ({ message }) => warnings.push(message))
  await t.until(member.start())
  const flush = () => t.until(member.cache('products', { ttl: '1h' }).flush({ regions: true }))
  await t.until(member.cache('products', { ttl: '1h' }).set('k', 1))
  return { t, warnings, flush }
}

it('a member finds the one port of a range at which another region listens', async () => {
  const { flush } = await started([() => ['member-0:7700-7731']])
  await expect(flush()).resolves.toBeDefined()
})

it('a source of a region that fails or hangs is logged, and the other sources still count', async () => {
  const broken = () => Promise.reject(new Error('no such service'))
  const hanging = () => new Promise<never>(() => {})
  const { warnings, flush } = await started([broken, hanging, () => ['member-0:7700']])
  await expect(flush()).resolves.toBeDefined()
  expect(warnings).toEqual([
    expect.stringMatching(/'broken' of the region 'us' .*no such service/),
    expect.stringMatching(/'hanging' of the region 'us' .*no answer/)
  ])
})
