import { expect, it } from 'vitest'
import { cacheDefinition } from '../../../../lib/api/cache-options.ts'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import {
  OriginPermits,
  type OriginPermitsDeps,
  type PermitAnswer,
  permitAfter
} from '../../../../lib/cache/origin-limit/permits.ts'
import { CallFailed } from '../../../../lib/cluster/rpc/client.ts'
import { Process, World } from '../../../../lib/sim/world.ts'
import { FakeServer, fake, fakeTopology } from '../../../support/fake-context.ts'
import { record } from '../../../support/member-record.ts'

function permitsIn(world: World, over: Partial<OriginPermitsDeps> = {}): OriginPermits {
  return new OriginPermits({
    self: 'a',
    clock: world.clockOf(new Process('a', 0)),
    stats: new Stats(),
    server: new FakeServer(),
    topology: fakeTopology({ primaryOfKey: () => 'a', members: () => [record('a')] }, { self: 'a' }),
    links: fake({ listen: () => {} }),
    outbox: fake(),
    client: fake(),
    ...over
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

it('a new version gets permits after thousands of earlier ones', { tags: ['long'] }, () => {
  const permits = permitsIn(new World(async () => {}))
  const answers: PermitAnswer[] = []
  const onAnswer = (answer: PermitAnswer): void => void answers.push(answer)
  for (let version = 0; version < 5_000; version++)
    permits.request(cacheDefinition('c', { ttl: '1h', version: `${version}` }), onAnswer, () => {})
  expect(answers.at(-1)).toEqual({ end: expect.any(Function) })
})

it.each([
  ['timeout', 'late'],
  ['lost', 'unreachable']
] as const)('a request that fails with %s gets no permit, but the answer %s', (failure, expected) => {
  const permits = permitsIn(new World(async () => {}), {
    topology: fakeTopology({ primaryOfKey: () => 'b' }),
    client: fake({
      begin: (_peer, _request, _terms, onEnd) => {
        onEnd(new CallFailed(failure, true))
        return fake()
      }
    })
  })
  const answers: PermitAnswer[] = []
  permits.request(
    cacheDefinition('c', { ttl: '1h' }),
    answer => answers.push(answer),
    () => {}
  )
  expect(answers).toEqual([expected])
})

it('permits that are returned at once are handed out in a loop, so a long queue cannot overflow the stack', () => {
  const permits = permitsIn(new World(async () => {}))
  const definition = cacheDefinition('c', { ttl: '1h', loadConcurrency: 1 })
  const giveBack = (answer: PermitAnswer): void => {
    if (typeof answer === 'object' && 'end' in answer) answer.end('aborted')
  }
  const held: PermitAnswer[] = []
  permits.request(
    definition,
    answer => held.push(answer),
    () => {}
  )
  const steps: string[] = []
  for (const name of ['first', 'second']) {
    const onAnswer = (answer: PermitAnswer): void => {
      steps.push(`${name} begins`)
      giveBack(answer)
      steps.push(`${name} ends`)
    }
    permits.request(definition, onAnswer, () => {})
  }
  held.forEach(giveBack)
  expect(steps).toEqual(['first begins', 'first ends', 'second begins', 'second ends'])
})
