/**
 * A refused connection proves an exit only if this member's own network works (membership.md M4). While its sidecar
 * proxy is down, every address refuses, although all peers are running.
 */
import { expect, it } from 'vitest'
import { type Cluster, type ClusterOptions, cluster } from '../../../lib/testing.ts'
import { mesh, times } from '../../support/scenario.ts'

const KEYS = times(100, i => `cart-${i}`)

function carts(t: Cluster, index: number) {
  return mesh(t, index).cache<string[]>('carts')
}

async function startWithCarts(size: number, options: Omit<ClusterOptions, 'start'>): Promise<Cluster> {
  const t = cluster(size, { ...options, start: member => member.cache('carts', { ttl: '1h' }) })
  await t.run('3s')
  await t.until(carts(t, 0).setMany(KEYS.map(key => [key, ['lamp']] as const)))
  await t.run('12s')
  return t
}

/** Member 0 adds a desk to each cart, one every 5 ms. Resolves with 'ok', 'unknown' or the code of the error for each. */
function addDesks(t: Cluster): Promise<string[]> {
  const addDesk = async (key: string, i: number): Promise<string> => {
    await t.sleep(5 * i)
    const update = carts(t, 0).update(key, cart => [...(cart ?? []), 'desk'])
    return update.then(
      () => 'ok',
      error => error.outcome ?? error.code
    )
  }
  return Promise.all(KEYS.map(addDesk))
}

function stopProxy(t: Cluster, pod: readonly number[], others: readonly number[]): void {
  t.cutOneWay(pod, others, 'refuse')
  t.cutOneWay(others, pod, 'reset')
}

const POD_OF_TWO = (index: number) => ({ host: `pod-${Math.max(index, 1)}` })

it.each([
  { cause: 'its sidecar proxy restarts', cut: (t: Cluster) => stopProxy(t, [0], [1, 2, 3, 4]) },
  { cause: 'a firewall rejects it', cut: (t: Cluster) => t.cut([0], [1, 2, 3, 4], 'refuse') },
  { cause: 'its connections are reset', cut: (t: Cluster) => t.cut([0], [1, 2, 3, 4], 'reset') },
  {
    cause: 'the proxy that it shares with another process restarts',
    options: POD_OF_TWO,
    cut: (t: Cluster) => stopProxy(t, [0, 1], [2, 3, 4])
  }
])('a member loses no item of a cart while $cause', { tags: ['long'] }, async ({ cut, options = {} }) => {
  const t = await startWithCarts(5, { seed: 1451, options })
  cut(t)
  const updates = addDesks(t)
  await t.run('2s')
  t.heal()
  const outcomes = await t.until(updates)
  await t.run('10s')
  const expected: Record<string, unknown> = {
    ok: ['lamp', 'desk'],
    ERR_MESH_UNAVAILABLE: ['lamp'],
    // The update was in flight when its link closed.
    unknown: expect.toBeOneOf([['lamp'], ['lamp', 'desk']])
  }
  expect(Object.keys(expected)).toEqual(expect.arrayContaining(outcomes))
  expect(await t.until(carts(t, 4).getMany(KEYS))).toEqual(outcomes.map(outcome => expected[outcome]))
})

it('a member takes no peer for exited if its proxy closes busy links one after the other', async () => {
  const t = await startWithCarts(5, { seed: 1455 })
  const readAbsentKeys = async (index: number): Promise<void> => {
    for (const key of KEYS) {
      void carts(t, index).get(`absent-${key}`)
      await t.sleep(0.5)
    }
  }
  for (let index = 0; index < 5; index++) void readAbsentKeys(index)
  stopProxy(t, [0], [1, 2, 3, 4])
  await t.run('5s')
  const { quorum } = t.partsOf(0).membership
  expect(t.meshes.filter(({ id }) => quorum.hasExited(id))).toEqual([])
})

it('the survivor of a crash in a mesh of two refuses no update, and waits for no timeout', async () => {
  const t = await startWithCarts(2, { seed: 1452 })
  t.crash(1)
  const crashedAtMs = t.now
  expect(new Set(await t.until(addDesks(t)))).toEqual(new Set(['ok']))
  expect(t.now - crashedAtMs).toBeLessThan(1_000)
  expect(await t.until(carts(t, 0).getMany(KEYS))).toEqual(KEYS.map(() => ['lamp', 'desk']))
})

it('a member whose peers have all crashed at once refuses updates of their keys for a minute', async () => {
  const t = await startWithCarts(3, { seed: 1453 })
  t.crash(1)
  t.crash(2)
  expect(await t.until(addDesks(t))).toContain('ERR_MESH_UNAVAILABLE')
  await t.run('61s')
  expect(new Set(await t.until(addDesks(t)))).toEqual(new Set(['ok']))
})

it('a cut of an unknown kind is refused', () => {
  expect(() => cluster(2, { seed: 1454 }).cut([0], [1], 'drop' as never)).toThrow("'silent', 'refuse' or 'reset'")
})
