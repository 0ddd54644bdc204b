/** How a member finds a contact in another region, and keeps it. */
import { expect, it } from 'vitest'
import type { Discovery } from '../../../lib/base/ports/discovery.ts'
import { formed, newcomer, products, times } from '../../support/scenario.ts'

/** The first process of eu looks for the other region with these sources, and makes a change. */
async function started(us: readonly Discovery[]) {
  const t = await formed(1, { seed: 1, options: { region: 'us' } })
  const member = newcomer(t, { name: 'nobody', find: () => [] }, { options: { region: 'eu', regions: { us } } })
  const warnings: string[] = []
  member.on('warning', ({ message }) => warnings.push(message))
  await t.until(member.start())
  const waitForBackups = () => t.until(member.cache('products', { ttl: '1h' }).waitForBackups({ regions: true }))
  await t.until(member.cache('products', { ttl: '1h' }).set('k', 1))
  return { t, warnings, waitForBackups }
}

it('a member finds the one port of a range at which another region listens', async () => {
  const { waitForBackups } = await started([() => ['member-0:7700-7731']])
  await expect(waitForBackups()).resolves.toBeDefined()
})

it('a source of a region that fails or hangs is logged, and the other sources still count', async () => {
  const broken = () => Promise.reject(new Error('no such service'))
  const hanging = () => new Promise<never>(() => {})
  const { warnings, waitForBackups } = await started([broken, hanging, () => ['member-0:7700']])
  await expect(waitForBackups()).resolves.toBeDefined()
  expect(warnings).toEqual([
    expect.stringMatching(/'broken' of the region 'us' .*no such service/),
    expect.stringMatching(/'hanging' of the region 'us' .*no answer/)
  ])
})

it('a wrong address of a region is logged, and the other addresses of its source still count', async () => {
  const { warnings, waitForBackups } = await started([() => ['no-port', 'member-0:7700']])
  await expect(waitForBackups()).resolves.toBeDefined()
  expect(warnings).toEqual([expect.stringContaining("got 'no-port'")])
})

it('a member finds a new contact by the last answer of a source that fails now', async () => {
  let isBroken = false
  const { t, waitForBackups } = await started([
    () => (isBroken ? Promise.reject(new Error('ESERVFAIL')) : ['member-0:7700'])
  ])
  isBroken = true
  t.restart(0)
  await t.run('1m')
  await expect(waitForBackups()).resolves.toBeDefined()
})

it.each(times(6, i => i))('a region that starts has a contact if only machine %i of six answers', async alive => {
  const t = await formed(6, { seed: 3, options: { region: 'us' } })
  for (const index of times(6, i => i)) if (index !== alive) t.losePower(index)
  await t.run('20s')
  const options = { region: 'eu', regions: { us: [() => times(6, i => `member-${i}:7700`)] } }
  const member = newcomer(t, { name: 'nobody', find: () => [] }, { options })
  await t.until(member.start())
  expect(member.modules.links.regionOf(`member-${alive}`)).toBe('us')
})

/** The rows that a member of eu reads, one every 3 s. Its contact in the other region has no keys. */
async function withKeylessContact(regions: readonly string[], isThirdCut = false) {
  const t = await formed(regions.length, {
    seed: 2,
    start: member => member.cache('products', { ttl: '1h', regions: 'fetch', load: () => 'of us' }),
    options: index => ({ region: regions[index] as string, weight: index === 1 ? 0 : 1 })
  })
  await t.until(products(t, 0).getMany(times(8, i => `p${i}`)))
  const options = { region: 'eu', regions: { us: [() => ['member-1:7700']] } }
  const member = newcomer(t, { name: 'nobody', find: () => [] }, { options })
  await t.until(member.start())
  const cache = member.cache('products', { ttl: '1h', regions: 'fetch', load: () => 'of eu' })
  if (isThirdCut) t.cut([0, 1], [2])
  if (regions.length > 2) await t.run('12s')
  const rows = new Set<unknown>()
  for (let i = 0; i < 8; i++, await t.run('3s')) rows.add(await t.until(cache.get(`p${i}`)))
  return [...rows]
}

it('a contact without keys stays awake, so its region is asked for each missing row', async () => {
  expect(await withKeylessContact(['us', 'us'])).toEqual(['of us'])
})

it('a contact without keys gives no row if it cannot know what a third region has changed', async () => {
  expect(await withKeylessContact(['us', 'us', 'asia', 'eu'], true)).toEqual(['of eu'])
})

it('a contact without keys gives the row if the primary knows what a third region has changed', async () => {
  expect(await withKeylessContact(['us', 'us', 'asia', 'eu'])).toEqual(['of us'])
})
