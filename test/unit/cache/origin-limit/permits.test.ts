import { expect, it } from 'vitest'
import { cacheDefinition } from '../../../../lib/api/cache-options.ts'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { OriginPermits, type PermitAnswer, permitAfter } from '../../../../lib/cache/origin-limit/permits.ts'
import { Process, World } from '../../../../lib/sim/world.ts'
import { FakeServer, fake, fakeTopology } from '../../../support/fake-context.ts'
import { record } from '../../../support/member-record.ts'

function permitsIn(world: World): OriginPermits {
  return new OriginPermits({
    self: 'a',
    clock: world.clockOf(new Process('a', 0)),
    stats: new Stats(),
    server: new FakeServer(),
    topology: fakeTopology({ primaryOfKey: () => 'a', members: () => [record('a')] }, { self: 'a' }),
    links: fake({ listen: () => {} }),
    outbox: fake(),
    client: fake()
  })
}

it('the numbers of permits begin again at 1 when their 32 bits are used up', () => {
  expect([0, 2 ** 32 - 2, 2 ** 32 - 1].map(permitAfter)).toEqual([1, 2 ** 32 - 1, 1])
})

it('a permit whose end is never told goes to the next in line after twice loadTimeout', async () => {
  const world = new World(async () => {})
  const permits = permitsIn(world)
  const definition = cacheDefinition('c', { ttl: '1h', loadConcurrency: 1, loadTimeout: '1s' })
  const answers: PermitAnswer[] = []
  const onAnswer = (answer: PermitAnswer): void => void answers.push(answer)
  permits.request(definition, onAnswer, () => {})
  await world.run(1_500)
  permits.request(definition, onAnswer, () => {})
  await world.run(499)
  expect(answers).toHaveLength(1)
  await world.run(2)
  expect(answers).toEqual([{ end: expect.any(Function) }, { end: expect.any(Function) }])
})

it('a new version gets permits after thousands of earlier ones', () => {
  const permits = permitsIn(new World(async () => {}))
  const answers: PermitAnswer[] = []
  const onAnswer = (answer: PermitAnswer): void => void answers.push(answer)
  for (let version = 0; version < 5_000; version++)
    permits.request(cacheDefinition('c', { ttl: '1h', version: `${version}` }), onAnswer, () => {})
  expect(answers.at(-1)).toEqual({ end: expect.any(Function) })
})
