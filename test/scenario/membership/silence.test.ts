/**
 * One silence decides who is there (membership.md M4): after 2.5 s a member counts for nothing, and nobody takes its place
 * before 3 s. These scenarios have lost writes or failed calls, when several rules answered the question.
 */
import { describe, expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, keysOf, mesh, products, times, type Watched, watch, withProducts } from '../../support/scenario.ts'

const isResolved = ({ state }: Watched<unknown>): boolean => state === 'fulfilled'

describe('the smaller side of a split, with minMembers', () => {
  const start = (member: Mesh): unknown => member.cache('products', { ttl: '1h', backups: 1 })

  it.each([
    [5, 3, [0, 1]],
    [4, 3, [0]],
    [7, 4, [0, 1, 2]]
  ])(
    'confirms no write that the others replace (%i members, at least %i, cut off: %j)',
    { tags: ['long'] },
    async (size, minMembers, cut) => {
      const t = await formed(size, { seed: 21 + size, options: { minMembers }, start })
      const others = times(size, i => i).filter(i => !cut.includes(i))
      const keys = keysOf(t, 0, 40)
      await t.until(Promise.all(keys.map(key => products(t, 0).set(key, ['before'], { backupAcks: 'all' }))))
      const writeAt = (index: number, key: string): Watched<unknown> =>
        watch(
          t,
          products<string[]>(t, index).update(key, (now = []) => [...now, `by ${index}`], { backupAcks: 'all' })
        )
      t.cut(cut, others)
      const writes: Watched<unknown>[] = []
      for (const key of keys) {
        writes.push(writeAt(0, key))
        await t.run('150ms')
      }
      const last = others.at(-1) as number
      for (const key of keys) writeAt(last, key)
      await t.run('6s')
      t.heal()
      await t.run('15s')
      const values = await t.until(products<string[]>(t, last).getMany(keys))
      const lost = keys.filter((_, i) => isResolved(writes[i] as Watched<unknown>) && !values[i]?.includes('by 0'))
      expect(lost).toEqual([])
      expect(writes.slice(20).filter(isResolved)).toEqual([])
    }
  )
})

describe('a member whose last tick is just 2.5 s ago', () => {
  it('lets its own callers and those of others go on as soon as it trusts its view again', async () => {
    const t = await withProducts(3, 89, { backups: 1 })
    await t.run('6s')
    const keys = keysOf(t, 0, 40)
    t.jumpClock(0, 2_490)
    const writes: Watched<unknown>[] = []
    for (const key of keys) {
      writes.push(watch(t, products(t, 0).set(key, 'own')), watch(t, products(t, 1).set(key, 'other')))
      await t.run(5)
    }
    await t.run('300ms')
    expect(writes.filter(write => !isResolved(write))).toEqual([])
  })
})

describe('a member that pauses', () => {
  it.each([
    [3, '2400ms'],
    [5, '1200ms'],
    [5, '2400ms']
  ] as const)('for less than 2.5 s keeps its keys, also if its links break (%i members, %s)', async (size, stall) => {
    const t = await withProducts(size, 90 + size, { backups: 1 })
    await t.run('3s')
    const keys = keysOf(t, 0, 50)
    await t.until(products(t, 1).setMany(keys.map(key => [key, 'old'])))
    t.pause(0)
    for (let other = 1; other < size; other++) t.disconnect(other, 0)
    const writes = keys.map(key => watch(t, products(t, 1).set(key, 'new')))
    await t.run(stall)
    // Nobody else has made a write, so the old values are right.
    expect(writes.filter(isResolved)).toEqual([])
    expect(mesh(t, 1).members).toHaveLength(size)
    t.resume(0)
    await t.until(Promise.all(writes.map(({ promise }) => promise)))
    expect(new Set(await t.until(products(t, 0).getMany(keys)))).toEqual(new Set(['new']))
  })

  it('again and again for 3.5 s makes no write fail, and loses none', { tags: ['long'] }, async () => {
    const t = await withProducts(4, 111, { backups: 1 })
    const writes: [key: string, id: number, Watched<unknown>][] = []
    for (let id = 0; id < 480; id++) {
      if (id % 160 === 0) t.pause(0)
      if (id % 160 === 70) t.resume(0)
      const key = `key-${id % 40}`
      const add = (ids: readonly number[] = []): readonly number[] => [...ids, id]
      writes.push([key, id, watch(t, products<readonly number[]>(t, 1 + (id % 3)).update(key, add, { backupAcks: 1 }))])
      await t.run('50ms')
    }
    await t.run('10s')
    expect(writes.filter(([, , write]) => !isResolved(write))).toEqual([])
    for (const key of new Set(writes.map(([name]) => name))) {
      const ids = writes.filter(([name]) => name === key).map(([, id]) => id)
      const stored = await t.until(products<number[]>(t, 2).get(key))
      expect(stored?.toSorted((a, b) => a - b)).toEqual(ids)
    }
  })
})

it.each([
  [4, 4],
  [6, 2],
  [12, 3]
])(
  'of %i members on %i machines, one machine loses its power, and no call fails',
  { tags: ['long'] },
  async (size, machines) => {
    const options = (index: number) => ({ host: `host-${index % machines}` })
    const t: Cluster = await withProducts(size, 31, { backups: 1 }, { options })
    const keys = times(200, i => `key-${i}`)
    await t.until(products(t, 1).setMany(keys.map(key => [key, key])))
    await t.run('2s')
    t.losePower(0)
    const live = times(size, i => i).filter(index => index % machines !== 0)
    const calls: Watched<unknown>[] = []
    for (const [i, key] of keys.entries()) {
      const by = live[i % live.length] as number
      calls.push(watch(t, i % 2 === 0 ? products(t, by).get(key) : products(t, by).set(key, key)))
      await t.run('25ms')
    }
    // All of them are removed from all views within 5 s.
    for (const index of live) expect(mesh(t, index).members).toHaveLength(live.length)
    await t.run('1s')
    expect(calls.filter(call => !isResolved(call))).toEqual([])
    expect(await t.until(products(t, live[0] as number).getMany(keys))).toEqual(keys)
  }
)

it.each([
  [4, 2, 1],
  [6, 5, 1],
  [6, 3, 0]
])(
  'of %i members, %i leave at once, and no value is lost (backups: %i)',
  { tags: ['long'] },
  async (size, leaving, backups) => {
    const t = await withProducts(size, 41, { backups })
    const keys = times(200, i => `key-${i}`)
    await t.until(products(t, 0).setMany(keys.map(key => [key, key])))
    await t.run('2s')
    const left = await t.until(Promise.all(times(leaving, index => mesh(t, index).leave())))
    for (let index = 0; index < leaving; index++) t.crash(index)
    expect(left.map(({ remaining }) => remaining.records)).toEqual(times(leaving, () => 0))
    expect(await t.until(products(t, size - 1).getMany(keys))).toEqual(keys)
  }
)
