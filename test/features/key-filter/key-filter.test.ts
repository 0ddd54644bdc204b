/**
 * The key filter. It keeps missing keys from the origin, and never denies a key that exists. These scenarios run in the
 * project `few-partitions`. Those that depend on the number of records are in `all-partitions.test.ts`.
 */
import { createInterface } from 'node:readline'
import { Readable } from 'node:stream'
import { describe, expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { LocalMember } from '../../../lib/member/local-member.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { errorOf, formed, keyOf, mesh, replicasOf, times, watch } from '../../support/scenario.ts'
import { countLoaded, declare, existingKey, missingKey, products, startMesh, withoutValue } from './origin-mesh.ts'

describe('a key filter', () => {
  it('denies no key once no member declares it, and can still be cleared', async () => {
    const start = (member: Mesh, index: number) => declare([], index === 1 ? {} : { keyFilter: undefined })(member)
    const t = await formed(2, { seed: 1391, start })
    await t.until(products(t, 1).keyFilter.fill(['known']))
    await t.until(mesh(t, 1).leave())
    await t.run('6s')
    expect(await withoutValue(t, 0, ['new'])).toEqual([])
    await t.until(products(t, 0).keyFilter.clear())
  })

  it('is the same for all versions of its cache', async () => {
    const t = await formed(2, { seed: 1390, start: (member, index) => declare([], { version: index + 1 })(member) })
    await t.until(products(t, 1).keyFilter.fill(['known']))
    await t.until(products(t, 0).keyFilter.add('new'))
    expect(await withoutValue(t, 1, ['known', 'new', 'other'])).toEqual(['other'])
  })

  it('stops only the declared loader, not `getOrSet` or reads of stored values', async () => {
    const setup = await startMesh(3)
    const { t, loaded } = setup
    await t.until(products(t, 0).keyFilter.fill(['known']))
    expect(await t.until(products(t, 1).get('nowhere'))).toBeUndefined()
    expect(await t.until(products(t, 1).getEntry('nowhere'))).toBeUndefined()
    expect(await t.until(products(t, 1).getOrSet('made', () => 'here'))).toBe('here')
    await t.until(products(t, 1).set('stored', 'value'))
    expect(await t.until(products(t, 2).get('stored'))).toBe('value')
    expect(loaded).toEqual([])
  })

  it('denies nothing before it is filled or after it is cleared, and needs the option `keyFilter`', async () => {
    const setup = await startMesh(3)
    expect(await countLoaded(setup, 0, times(50, missingKey))).toBe(50)
    await setup.t.until(products(setup.t, 0).keyFilter.fill(['known']))
    expect(await countLoaded(setup, 1, times(50, missingKey))).toBeLessThan(5)
    await setup.t.until(products(setup.t, 2).keyFilter.clear())
    expect(await countLoaded(setup, 1, times(50, missingKey))).toBe(50)
    const bare = await startMesh(2, { cache: { keyFilter: undefined } })
    const error = await errorOf(bare.t, products(bare.t, 0).keyFilter.add('k'))
    expect(error).toMatchObject({ code: 'ERR_MESH_OPTION', message: expect.stringContaining('without keyFilter') })
  })

  it('has an added key in every member as soon as the `add` is confirmed', { tags: ['long'] }, async () => {
    const setup = await startMesh(5)
    const { t } = setup
    await t.until(products(t, 0).keyFilter.fill(times(100, existingKey)))
    for (const [round, by] of [3, 0, 4].entries()) {
      const fresh = times(200, i => `fresh:${round}:${i}`)
      expect(await countLoaded(setup, 1, fresh)).toBeLessThan(10)
      await t.until(products(t, by).keyFilter.add(fresh))
      for (const index of times(5, i => i)) expect(await withoutValue(t, index, fresh)).toEqual([])
    }
  })

  it('denies old keys after a new `fill` without them', { tags: ['long'] }, async () => {
    const setup = await startMesh(4)
    const { t } = setup
    const oldKeys = times(1_000, existingKey)
    const newKeys = times(1_000, i => existingKey(i + 500))
    await t.until(products(t, 0).keyFilter.fill(oldKeys))
    await t.until(products(t, 3).keyFilter.fill(newKeys))
    for (const index of [0, 1, 2, 3]) {
      expect((await withoutValue(t, index, oldKeys.slice(0, 500))).length).toBeGreaterThan(480)
      expect(await withoutValue(t, index, newKeys)).toEqual([])
    }
  })

  it('takes in keys that are added during a `fill`, and the old filter counts until it completes', async () => {
    const setup = await startMesh(3)
    const { t } = setup
    await t.until(products(t, 0).keyFilter.fill(times(100, existingKey)))
    async function* slowly(): AsyncGenerator<string> {
      for (let i = 0; i < 10; i++) {
        yield existingKey(i)
        await t.sleep('1s')
      }
    }
    const rebuild = watch(t, products(t, 1).keyFilter.fill(slowly()))
    await t.run('5s')
    expect((await withoutValue(t, 2, times(100, missingKey))).length).toBeGreaterThan(90)
    await t.until(products(t, 2).keyFilter.add(['late']))
    await t.run('10s')
    expect(rebuild.state).toBe('fulfilled')
    for (const index of [0, 1, 2]) expect(await withoutValue(t, index, ['late', existingKey(9)])).toEqual([])
    const replacedKeys = times(50, i => existingKey(i + 50))
    expect((await withoutValue(t, 0, replacedKeys)).length).toBeGreaterThan(40)
  })

  it('has the keys of the `fill` that began last, even if another one completes later', async () => {
    const { t } = await startMesh(3)
    async function* slowly(): AsyncGenerator<string> {
      yield 'first'
      await t.sleep('5s')
    }
    const first = watch(t, products(t, 0).keyFilter.fill(slowly()))
    await t.run('1s')
    await t.until(products(t, 1).keyFilter.fill(['second']))
    await t.run('10s')
    expect(first.state).toBe('fulfilled')
    expect(await withoutValue(t, 2, ['first', 'second'])).toEqual(['first'])
  })

  it('denies nothing for five seconds after a machine was lost, and then goes on', async () => {
    const setup = await startMesh(4)
    const { t } = setup
    await t.until(products(t, 0).keyFilter.fill(times(100, existingKey)))
    const uncachedKey = missingKey(replicasOf(t, times(100, missingKey)).findIndex(primary => primary !== 3))
    t.losePower(3)
    await t.run('6s')
    expect(await countLoaded(setup, 0, [uncachedKey])).toBe(1)
    await t.run('10s')
    expect(await countLoaded(setup, 0, times(200, missingKey))).toBeLessThan(10)
  })

  it.each([
    { what: 'a machine that fails again and again', fault: 'losePower', pause: '12s' },
    { what: 'a process that crashes after each start', fault: 'crash', pause: '500ms' }
  ] as const)('goes on after $what', { tags: ['long'] }, async ({ fault, pause }) => {
    const setup = await startMesh(4, { newIds: true })
    const { t } = setup
    await t.until(products(t, 0).keyFilter.fill(times(100, existingKey)))
    for (let round = 0; round < 5; round++) {
      t[fault](3)
      await t.run(pause)
      t.restart(3)
      await t.run('2s')
    }
    await t.run('6s')
    await t.until(products(t, 0).keyFilter.add(existingKey(100)))
    expect(await countLoaded(setup, 0, times(200, missingKey))).toBeLessThan(10)
  })

  it.each([
    { size: 4, witness: false },
    { size: 2, witness: true }
  ])('goes on after deploys whose old pods vanish (%j)', { tags: ['long'] }, async ({ size, witness }) => {
    const setup = await startMesh(4 * size, { newIds: true, witness })
    const { t } = setup
    for (let spare = size; spare < 4 * size; spare++) await t.until(t.meshes[spare]?.leave() as Promise<unknown>)
    await t.until(products(t, 0).keyFilter.fill(times(100, existingKey)))
    for (let old = 0; old < 3 * size; old++) {
      t.restart(old + size)
      await t.run('2s')
      t.losePower(old)
      await t.run('3s')
    }
    await t.run('80s')
    const last = 4 * size - 1
    await t.until(products(t, last).keyFilter.add(existingKey(100)))
    await t.until(products(t, last).keyFilter.fill(times(100, existingKey)))
    expect(await countLoaded(setup, last, times(200, missingKey))).toBeLessThan(10)
  })
})

describe('`keyFilter.add`', () => {
  it('fails if a member does not answer, and succeeds when the member is back', async () => {
    const { t } = await startMesh(3)
    await t.until(products(t, 0).keyFilter.fill(['known']))
    t.pause(2)
    const key = keyOf(t, 2)
    const error = await errorOf(t, products(t, 0).keyFilter.add(key, { timeout: '500ms' }))
    expect(error).toMatchObject({ retryable: true })
    t.resume(2)
    await t.run('3s')
    await t.until(products(t, 0).keyFilter.add(key))
    await t.run('3s')
    for (const index of [0, 1, 2]) expect(await withoutValue(t, index, [key])).toEqual([])
  })

  it('refuses invalid keys and options, as `fill` and `clear` do', async () => {
    const { t } = await startMesh(1)
    expect(await errorOf(t, products(t, 0).keyFilter.add(['fine', 7 as never]))).toMatchObject({ code: 'ERR_MESH_KEY' })
    expect(await errorOf(t, products(t, 0).keyFilter.add('k', 5 as never))).toMatchObject({ code: 'ERR_MESH_OPTION' })
    expect(await errorOf(t, products(t, 0).keyFilter.fill(7 as never))).toMatchObject({ code: 'ERR_MESH_OPTION' })
    const misspelt = products(t, 0).keyFilter.clear({ prefix: 'a' } as never)
    expect(await errorOf(t, misspelt)).toMatchObject({ code: 'ERR_MESH_OPTION' })
  })
})

describe('`keyFilter.fill`', () => {
  it('changes nothing and frees its memory if it is aborted or cannot read the keys', { tags: ['long'] }, async () => {
    const { t } = await startMesh(2)
    await t.until(products(t, 0).keyFilter.fill(['known']))
    const stop = new AbortController()
    async function* endless(): AsyncGenerator<string> {
      for (let i = 0; ; i++) {
        yield existingKey(i)
        await t.sleep('100ms')
      }
    }
    const aborted = watch(t, products(t, 0).keyFilter.fill(endless(), { signal: stop.signal }))
    await t.run('1s')
    stop.abort(new Error('enough'))
    await t.run('1s')
    expect(aborted.error).toMatchObject({ message: 'enough' })
    function* failing(): Generator<string> {
      yield existingKey(1)
      throw new Error('the table is locked')
    }
    const failed = products(t, 0).keyFilter.fill(failing())
    expect(await errorOf(t, failed)).toMatchObject({ message: 'the table is locked' })
    expect(await withoutValue(t, 1, ['known', existingKey(1)])).toEqual([existingKey(1)])
  })

  it('denies no key that was added meanwhile, even if its record is lost', async () => {
    const { t } = await startMesh(1)
    async function* rows(): AsyncGenerator<string> {
      yield 'known'
      await products(t, 0).keyFilter.add(['late', 'later'])
      // Two crashes or a full memory remove records too.
      await products(t, 0).keyFilter.clear()
      await products(t, 0).keyFilter.add('later')
    }
    await t.until(products(t, 0).keyFilter.fill(rows()))
    expect(await withoutValue(t, 0, ['known', 'late', 'later'])).toEqual([])
  })

  it('misses no line of a stream that flows already', async () => {
    const { t } = await startMesh(2)
    const lines = createInterface({ input: Readable.from(['first\nsecond\n']) })
    await t.until(products(t, 0).keyFilter.fill(lines))
    expect(await withoutValue(t, 1, ['first', 'second', 'unknown'])).toEqual(['unknown'])
  })

  it('works in a member without keys', async () => {
    const loaded: string[] = []
    const t = cluster(3, {
      seed: 1350,
      start: declare(loaded),
      options: index => ({ weight: index === 0 ? 0 : 1 })
    })
    await t.run('10s')
    await t.until(products(t, 0).keyFilter.fill(['known']))
    await t.until(products(t, 0).keyFilter.add('added'))
    expect(await withoutValue(t, 0, ['known', 'added', 'unknown'])).toEqual(['unknown'])
    await t.until(products(t, 0).keyFilter.clear())
    expect(await withoutValue(t, 0, ['known', 'added'])).toEqual([])
  })

  it('warns if there are far more keys than planned', async () => {
    const warnings: string[] = []
    const t = await formed(2, {
      seed: 1351,
      start: member => {
        declare([], { keyFilter: { keys: 1_000 } })(member)
        member.on('warning', ({ code }) => warnings.push(code))
      }
    })
    await t.until(products(t, 0).keyFilter.fill(times(2_000, existingKey)))
    expect(warnings).toEqual(['CACHEMESH_FILTER_FULL'])
  })
})

describe('a member that is cut off alone denies no key that the others add', () => {
  const fresh = times(30, i => `fresh:${i}`)

  async function filled(): Promise<Cluster> {
    const { t } = await startMesh(3, { seed: 1363 })
    await t.until(products(t, 0).keyFilter.fill(times(100, existingKey)))
    return t
  }

  it('although it stalls between their deaths', async () => {
    const t = await filled()
    t.cut([0], [1])
    await t.run('2s')
    t.cut([0], [2])
    while (mesh(t, 0).members.length === 3) await t.run(1)
    expect(mesh(t, 0).members).toHaveLength(2)
    t.pause(0)
    await t.run('6s')
    t.resume(0)
    await t.until(products(t, 1).keyFilter.add(fresh))
    await t.run('15s')
    expect(await t.until(products(t, 0).getMany(fresh))).not.toContain(undefined)
  })

  it('although its turns take 2.4 s', async () => {
    const t = await filled()
    t.slow(0, 2_400, { isStarved: true })
    await t.run(3 * 2_400 - (t.now % 2_400) + 100)
    t.cut([0], [1, 2])
    await t.until(products(t, 1).keyFilter.add(fresh))
    // A caller runs in a turn of its process.
    const { clock } = (mesh(t, 0) as LocalMember).modules
    const read = () => Promise.all(fresh.map(key => products(t, 0).get(key)))
    const rows = new Promise(resolve => clock.after(1, () => clock.defer(() => resolve(read()))))
    expect(await t.until(rows)).not.toContain(undefined)
  })
})

describe('a member that starts cut off, and meets the mesh later', () => {
  const first = times(300, i => `first:${i}`)
  const second = times(300, i => `second:${i}`)

  /** Member 0 has a filter. Member 1 takes itself for the whole mesh. */
  async function apart(addedBefore: string[], clockAheadMs: number): Promise<Cluster> {
    const t = cluster(2, { seed: 1371, start: declare([]), options: () => ({ tombstoneTtl: '10s' }) })
    t.cut([0], [1])
    t.restart(0, { clockAheadMs: 0 })
    await t.run('10s')
    await t.until(products(t, 0).keyFilter.fill(['known']))
    await t.until(products(t, 0).keyFilter.add(addedBefore))
    t.restart(1, { clockAheadMs })
    await t.run('10s')
    return t
  }

  it('denies no key that the mesh has added, although its clock is ahead', { tags: ['long'] }, async () => {
    const t = await apart(first, 30_000)
    await t.until(products(t, 1).keyFilter.fill(['known']))
    await t.until(products(t, 0).keyFilter.add(second))
    t.heal()
    await t.run('30s')
    expect(await withoutValue(t, 1, [...first, ...second, 'unknown'])).toEqual(['unknown'])
  })

  it('denies no key that it has added to a record that is lost', async () => {
    const t = await apart([], 0)
    await t.until(products(t, 1).keyFilter.add(first))
    // A full memory removes records too.
    await t.until(products(t, 1).keyFilter.clear())
    await t.run('15s')
    await t.until(products(t, 1).keyFilter.add(second))
    t.heal()
    await t.run('30s')
    expect(mesh(t, 0).members).toHaveLength(2)
    expect(await withoutValue(t, 0, [...first, ...second])).toEqual([])
  })
})
