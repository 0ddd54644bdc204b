/** `ttl: 60` means 60 ms, which is hardly intended. So the mesh warns once for each option of a cache. */
import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { nestStorage } from '../../../lib/integrations/rate-limit.ts'
import { formed, mesh } from '../../support/scenario.ts'

async function warningsOf(use: (member: Mesh) => unknown): Promise<string[]> {
  const t = await formed(1, { seed: 8960 })
  const messages: string[] = []
  mesh(t, 0).on('warning', ({ code, message }) => void messages.push(`${code}: ${message}`))
  await t.until(Promise.resolve(use(mesh(t, 0))))
  return messages
}

const warningText = (what: string, number: number): string =>
  `CACHEMESH_SHORT_TTL: ${what} is ${number}, and a number is milliseconds. Write '${number}s' for seconds, or '${number}ms' if that is meant.`

it.each<[string, string, (member: Mesh) => unknown]>([
  ['a cache', "ttl of cache 'a'", m => m.cache('a', { ttl: 60 })],
  ['a cached function', "ttl of cache 'a'", m => m.cached('a', (id: string) => id, { ttl: 60 })],
  ['a counter', "ttl of counter 'a'", m => m.counter('a', { ttl: 60 })],
  ['an add', "ttl of counter 'a'", m => m.counter('a', { ttl: '1m' }).add('k', 1, { ttl: 60 })],
  ['a window of staleness', "staleIfError of cache 'a'", m => m.cache('a', { ttl: '1h', staleIfError: 60 })],
  ['a set', "ttl of cache 'a'", m => m.cache('a').set('k', 1, { ttl: 60 })],
  ['an entry of setMany', "ttl of cache 'a'", m => m.cache('a').setMany([['k', 1, { ttl: 60 }]])],
  ['a touch', "ttl of cache 'a'", m => m.cache('a').touch('k', 60)]
])('a small number without a unit causes a warning: %s', async (_, what, use) => {
  expect(await warningsOf(use)).toEqual([warningText(what, 60)])
})

it('the warning comes once for each cache and option', async () => {
  const use = async (member: Mesh): Promise<void> => {
    for (let i = 0; i < 3; i++) {
      await member.cache('a', { ttl: 60, negativeTtl: 5 }).set('k', i, { ttl: 30 })
      member.cache('b', { ttl: 60 })
    }
  }
  const expected = [
    warningText("ttl of cache 'a'", 60),
    warningText("negativeTtl of cache 'a'", 5),
    warningText("ttl of cache 'b'", 60)
  ]
  expect(await warningsOf(use)).toEqual(expected)
})

it('no warning comes for a string, a second or more, zero, or a timeout', async () => {
  const use = async (member: Mesh): Promise<void> => {
    const cache = member.cache('a', { ttl: '60ms', loadTimeout: 500, errorBackoff: 50, negativeTtl: 0 })
    await cache.set('k', 1, { ttl: 1_000, timeout: 500 })
  }
  expect(await warningsOf(use)).toEqual([])
})

it('no warning comes for the window of a rate limiter, whose library counts in milliseconds', async () => {
  expect(await warningsOf(member => nestStorage(member, 'api').increment('k', 500, 0, 500, 'short'))).toEqual([])
})

it.each([Number.NaN, -5])('no warning comes beside the error for a ttl of %d', async ttl => {
  const use = (member: Mesh) =>
    expect(member.cache('a').set('k', 1, { ttl })).rejects.toMatchObject({ code: 'ERR_MESH_OPTION' })
  expect(await warningsOf(use)).toEqual([])
})
