/** The known limitation of `bloom-filter.md` that outlasts its split, and the remedies that the guide gives. */
import { expect, it } from 'vitest'
import { mesh, times } from '../../support/scenario.ts'
import { existingKey, products, startMesh, withoutValue } from './origin-mesh.ts'

async function afterTakeover() {
  const { t } = await startMesh(2, { witness: true, newIds: true })
  const [old, added] = [times(50, existingKey), times(50, i => existingKey(50 + i))]
  await t.until(products(t, 0).keyFilter.fill(old))
  t.cut([0], [1])
  await t.run('15s')
  const [serving, other] = mesh(t, 0).hasQuorum ? [0, 1] : [1, 0]
  await t.until(products(t, serving).keyFilter.add(added))
  await t.until(mesh(t, serving).leave())
  t.crash(serving)
  await t.run('15s')
  const { keyFilter } = products(t, other)
  return { t, keyFilter, all: [...old, ...added], rejected: () => withoutValue(t, other, added) }
}

it('after a takeover, the filter rejects the ids of the previous side until a fill', { tags: ['long'] }, async () => {
  const { t, keyFilter, all, rejected } = await afterTakeover()
  await t.run('1m')
  expect(await rejected()).not.toEqual([])
  await t.until(keyFilter.fill(all))
  expect(await rejected()).toEqual([])
})

it('a clear right after the takeover prevents that', { tags: ['long'] }, async () => {
  const { t, keyFilter, rejected } = await afterTakeover()
  await t.until(keyFilter.clear())
  await t.run('1m')
  expect(await rejected()).toEqual([])
})
