/** A backup that was declared dead in a stall has missed writes, so it answers no read for now (requests.md Q6). */
import { expect, it } from 'vitest'
import { keysHeldBy } from '../../support/copied.ts'
import { orOurError, products, watch, weighing, withProducts } from '../../support/scenario.ts'

const READER = 3

it('a resumed backup does not answer with its old value while the primary is unreachable', async () => {
  const t = await withProducts(4, 1621, { near: false }, { options: weighing([1, 1, 1, 0]) })
  const [primary, backup] = [0, 1]
  const [key] = keysHeldBy(t, 1, primary, backup) as [string]
  await t.until(products(t, primary).set(key, 'old'))
  t.pause(backup)
  await t.run('6s')
  await t.until(products(t, primary).set(key, 'new'))

  t.losePower(primary)
  t.resume(backup)
  const reads: Promise<unknown>[] = []
  for (const endMs = t.now + 5_000; t.now < endMs; await t.run('100ms'))
    reads.push(watch(t, orOurError(products(t, READER).get(key))).promise)

  const values = await t.until(Promise.all(reads))
  expect(values).not.toContain('old')
  expect(values.at(-1)).toBe('new')
})
