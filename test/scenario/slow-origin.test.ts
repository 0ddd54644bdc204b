/** The origin takes longer than the mesh has for a read, or than the callers wait. It is protected all the same. */
import { expect, it } from 'vitest'
import type { Cluster } from '../../lib/testing.ts'
import { errorOf, formed, keyOf, mesh, products, times } from './story.ts'

const FAULTS = {
  crashes: (t: Cluster) => t.crash(0),
  leaves: (t: Cluster) => void mesh(t, 0).leave({ deadline: '1s' })
}

/** The test can change how long a call takes. */
async function withOrigin(size: number, options: { ttl: '1s' | '1h'; staleIfError?: '1h'; breaker?: true }) {
  const origin = { calls: 0, takesMs: 0 }
  const load = async (id: string): Promise<string> => {
    origin.calls++
    await t.sleep(origin.takesMs)
    return `row ${id}`
  }
  const t: Cluster = await formed(size, { seed: 9710, start: m => void m.cache('products', { ...options, load }) })
  return { t, origin }
}

it.each(Object.entries(FAULTS))('one more load serves all if the primary %s late in a slow load', async (_, fault) => {
  const { t, origin } = await withOrigin(6, { ttl: '1h' })
  const key = keyOf(t, 0)
  origin.takesMs = 9_000
  const reads = Promise.all(times(5, i => products(t, i + 1).get(key)))
  await t.run('6s')
  fault(t)
  expect(await t.until(reads)).toEqual(times(5, () => `row ${key}`))
  expect(origin.calls).toBe(2)
})

it.each(Object.entries(FAULTS))('staleIfError holds if the primary %s while the origin hangs', async (_, fault) => {
  const { t, origin } = await withOrigin(6, { ttl: '1s', staleIfError: '1h' })
  const key = keyOf(t, 0)
  await t.until(products(t, 1).get(key))
  await t.run('2s')
  origin.takesMs = 60_000
  const reads = Promise.all(times(5, i => products(t, i + 1).get(key)))
  await t.run('6s')
  fault(t)
  expect(await t.until(reads)).toEqual(times(5, () => `row ${key}`))
})

it('the breaker opens and closes, even if all callers give up before their loads end', async () => {
  const { t, origin } = await withOrigin(1, { ttl: '1h', breaker: true })
  const impatient = (key: string) => errorOf(t, products(t, 0).get(key, { timeout: 10 }))
  origin.takesMs = 60_000
  for (let i = 0; i < 10; i++) await impatient(`cold ${i}`)
  await t.run('10s')
  expect((await impatient('refused')).code).toBe('ERR_MESH_BACKOFF')

  origin.takesMs = 50
  await t.run('2s')
  await impatient('probe')
  await t.run('1s')
  expect(await t.until(products(t, 0).getMany(['a', 'b']))).toEqual(['row a', 'row b'])
})
