/** An operator follows a member from an error to the log, the command line and the metrics by one name. */
import { expect, it } from 'vitest'
import { NOBODY } from '../../../lib/cluster/membership/view.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { record } from '../../support/member-record.ts'
import { errorOf, formed, keyOf, mesh, products } from '../../support/scenario.ts'

it.each([
  ['set', (t: Cluster) => products(t, 0).set(keyOf(t, 1), 'lamp', { timeout: 200 })],
  ['set with a backup', (t: Cluster) => products(t, 0).set(keyOf(t, 0), 'lamp', { timeout: 200, backupAcks: 1 })],
  ['size', (t: Cluster) => products(t, 0).size({ timeout: 200 })],
  ['clear', (t: Cluster) => products(t, 0).clear({ timeout: 200 })],
  ['waitForBackups', (t: Cluster) => products(t, 0).waitForBackups({ timeout: 200 })]
])('the error of %s names a member as mesh.members does', async (_, call) => {
  const t = await formed(2, { seed: 9471, start: member => void member.cache('products', { ttl: '1h' }) })
  await t.until(products(t, 0).set(keyOf(t, 1), 'desk'))
  t.pause(1)
  const { message } = await errorOf(t, call(t))
  expect(message).toContain(mesh(t, 0).members.find(({ self }) => !self)?.name)
})

it('the end of the id tells members apart that share host name and process id', () => {
  const first = record('container-aaaaaa')
  const second = record('container-bbbbbb')
  const both = NOBODY.with(first, second)
  expect([both.nameOf(first), both.nameOf(second)]).toEqual(['h[1]/aaaaaa', 'h[1]/bbbbbb'])
  expect(both.with({ ...first, status: 'left' }).nameOf(second)).toBe('h[1]')
})
