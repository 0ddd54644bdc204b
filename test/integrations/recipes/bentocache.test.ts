import { BentoCache, bentostore } from 'bentocache'
import { registerCacheDriverTestSuite } from 'bentocache/test_suite'
import { afterAll, afterEach, assert, beforeAll, describe, expect, it } from 'vitest'
import { createMesh, type Mesh } from '../../../lib/index.ts'
import { cluster } from '../../../lib/testing.ts'
import { meshDriver } from './bentocache-driver.ts'
import { expectPrinted } from './printed.ts'

const mesh = await createMesh({ name: 'bentocache-suite', listen: false, log: false })
afterAll(() => mesh.leave())

interface JapaContext {
  readonly assert: typeof assert
  cleanup(work: () => Promise<void>): void
}

describe('the suite of bentocache', () => {
  const cache = mesh.cache<string>('suite', { ttl: 'forever' })
  // The suite is written for the test runner Japa. Its hooks and assertions have the same meaning in vitest.
  registerCacheDriverTestSuite({
    test: (title: string, run: (context: JapaContext) => Promise<void>) =>
      it(title, ({ onTestFinished }) => run({ assert, cleanup: onTestFinished })),
    group: { setup: beforeAll, each: { teardown: afterEach }, tap: () => {} },
    createDriver: ({ prefix = 'suite' } = {}) => meshDriver(cache, prefix)
  })
})

function bentoAt(member: Mesh): BentoCache<{ mesh: ReturnType<typeof bentostore> }> {
  const cache = member.cache<string>('bentocache', { ttl: 'forever' })
  const store = bentostore().useL2Layer({ options: {}, factory: ({ prefix }) => meshDriver(cache, prefix) })
  return new BentoCache({ default: 'mesh', suppressL2Errors: true, stores: { mesh: store } })
}

it('shares values, tags and deletes between members', async () => {
  const t = cluster(3, { seed: 44 })
  await t.run('5s')
  const [first, second, third] = t.meshes.map(bentoAt) as [BentoCache<never>, BentoCache<never>, BentoCache<never>]
  await t.until(first.set({ key: 'tea', value: { euro: 4 }, tags: ['prices'], ttl: '1h' }))
  expect(await t.until(second.get({ key: 'tea' }))).toEqual({ euro: 4 })
  await t.until(third.delete({ key: 'tea' }))
  expect(await t.until(first.get({ key: 'tea' }))).toBeUndefined()
  await t.until(first.set({ key: 'milk', value: 1, tags: ['prices'], ttl: '1h' }))
  await t.until(second.deleteByTag({ tags: ['prices'] }))
  expect(await t.until(third.get({ key: 'milk' }))).toBeUndefined()
})

it('pulls a value only once, also if many callers want it', async () => {
  const driver = meshDriver(mesh.cache<string>('pulled', { ttl: 'forever' }), 'a')
  await driver.set('key', 'value')
  const pulled = await Promise.all(Array.from({ length: 50 }, () => driver.pull('key')))
  expect(pulled.filter(value => value !== undefined)).toEqual(['value'])
})

it('lets the application go on after the mesh has left', async () => {
  const own = await createMesh({ name: 'bentocache-left', listen: false, log: false })
  const bento = bentoAt(own)
  await own.leave()
  expect(await bento.getOrSet({ key: 'key', factory: () => 'made' })).toBe('made')
  expect(await bento.get({ key: 'key' })).toBeUndefined()
})

it('is the driver that the guide shows', () => expectPrinted('bentocache-driver.ts'))
