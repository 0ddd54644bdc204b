/** `apply`: the primary of a key changes its value in one step, with a command that all members know. */
import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import type { CommandName } from '../../../lib/api/commands.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { errorOf, formed, keyOf, keysOf, mesh, products, times, watch, withProducts } from '../../support/scenario.ts'

const stock = (t: Cluster, index: number): Cache<unknown> => products(t, index)

describe('apply', () => {
  it('counts each call once, however many members call at once', async () => {
    const t = await withProducts(3, 1400)
    const sums = await t.until(Promise.all(times(300, i => stock(t, i % 3).apply('lamp', 'INCR'))))
    expect(sums.sort((a, b) => a - b)).toEqual(times(300, i => i + 1))
    expect(await t.until(stock(t, 1).get('lamp'))).toBe(300)
  })

  it('answers each of many calls at once, if some answers are large', async () => {
    const t = await withProducts(2, 1412)
    const sizes = [500_000, 5, 500_000, 500_000, 5]
    const keys = keysOf(t, 0, sizes.length)
    for (const [i, key] of keys.entries())
      await t.until(stock(t, 1).apply(key, 'RPUSH', 'x'.repeat(sizes[i] as number), 'rest'))
    const popped = await t.until(Promise.all(keys.map(key => stock(t, 1).apply(key, 'LPOP'))))
    expect(popped.map(value => String(value).length)).toEqual(sizes)
  })

  it('begins with a number or a string of Node, and keeps its TTL', async () => {
    const t = await withProducts(2, 1401)
    await t.until(stock(t, 0).set('lamp', 5, { ttl: '10s' }))
    await t.until(stock(t, 0).set('desk', '7'))
    expect(await t.until(stock(t, 1).apply('lamp', 'DECRBY', 2))).toBe(3)
    expect(await t.until(stock(t, 1).apply('desk', 'INCR'))).toBe(8)
    await t.run('11s')
    expect(await t.until(stock(t, 1).get('lamp'))).toBeUndefined()
    expect(await t.until(stock(t, 1).get('desk'))).toBe(8)
  })

  it('gives a stale value no new lifetime', async () => {
    const t = await withProducts(1, 1413, { staleIfError: '1h' })
    const cache = stock(t, 0)
    await t.until(cache.set('lamp', 'old'))
    await t.until(cache.delete('lamp', { soft: true }))
    expect(await t.until(cache.apply('lamp', 'EXPIRE', 100))).toBe(0)
    expect(await t.until(cache.apply('lamp', 'PERSIST'))).toBe(0)
    expect(await t.until(cache.apply('lamp', 'GETEX', 'EX', 100))).toBeNull()
    expect(await t.until(cache.transaction('lamp', run => run('EXPIRE', 100)))).toBe(0)
    await t.run('1s')
    expect(await t.until(cache.apply('lamp', 'TTL'))).toBe(0)
    expect(await t.until(cache.getEntry('lamp'))).toMatchObject({ value: 'old', stale: true })
  })

  it.each(['1h', 'forever'] as const)('keeps the stale window after EXPIRE, with a ttl of %s', async ttl => {
    const t = await withProducts(1, 1415, { ttl, staleIfError: '1m' })
    const cache = stock(t, 0)
    await t.until(cache.set('lamp', 'old'))
    await t.until(cache.apply('lamp', 'EXPIRE', 1))
    await t.run('60s')
    expect(await t.until(cache.getEntry('lamp'))).toMatchObject({ value: 'old', stale: true })
    await t.run('2s')
    expect(await t.until(cache.has('lamp'))).toBe(false)
  })

  it('makes a call once, even if its reply was lost with the primary', async () => {
    const t = await withProducts(3, 1402, { backupAcks: 1 })
    const key = keyOf(t, 0)
    await t.until(stock(t, 1).apply(key, 'GETSET', 'first'))
    // The backup has the write and its reply. The primary crashes before the caller has it.
    const reply = stock(t, 1).apply(key, 'GETSET', 'second')
    await t.run(1.5)
    t.crash(0)
    expect(String(await t.until(reply))).toBe('first')
    expect(String(await t.until(stock(t, 2).get(key)))).toBe('second')
  })

  it('makes a call once, even if its reply is too large to travel with the record', async () => {
    const t = await withProducts(3, 1416)
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    const value = (i: number): string => String(i).repeat(600_000)
    await t.until(stock(t, 0).set(key, value(0)))
    await t.run('1s')
    t.cutOneWay([0], [2])
    const calls = times(3, i => watch(t, stock(t, 2).apply(key, 'GETSET', value(i + 1))))
    await t.run('200ms')
    t.crash(0)
    t.heal()
    await t.run('5s')
    expect(String(await t.until(stock(t, 1).get(key)))[0]).toBe('3')
    expect(calls.map(call => call.error ?? String(call.value)[0])).toMatchObject(['0', { outcome: 'unknown' }, '2'])
  })

  it('takes the bytes of its arguments as they are at the call', async () => {
    const t = await withProducts(2, 1417)
    const key = keyOf(t, 0)
    const bytes = Buffer.from('a')
    const call = stock(t, 1).apply(key, 'SET', bytes)
    bytes.write('b')
    await t.until(call)
    expect(String(await t.until(stock(t, 1).get(key)))).toBe('a')
  })

  it('counts again if others went on without the primary that had counted', async () => {
    const t = await withProducts(3, 1410, { backupAcks: 1 })
    const key = keyOf(t, 0)
    expect(await t.until(stock(t, 0).apply(key, 'INCR'))).toBe(1)
    const frozen = stock(t, 0).apply(key, 'INCR')
    t.pause(0)
    await t.run('3s')
    const others = times(3, () => stock(t, 1).apply(key, 'INCR'))
    expect(await t.until(Promise.all(others))).toEqual([2, 3, 4])
    t.resume(0)
    expect(await t.until(frozen)).toBe(5)
    expect(await t.until(stock(t, 2).get(key))).toBe(5)
  })

  it('loses no count while the primary leaves and another member joins', { tags: ['long'] }, async () => {
    const t = await withProducts(3, 1403)
    const key = keyOf(t, 2)
    let isOver = false
    let calls = 0
    const count = async (by: number): Promise<void> => {
      for (; !isOver; calls++) {
        await stock(t, by).apply(key, 'INCR')
        await t.sleep(5)
      }
    }
    const counting = Promise.all([count(0), count(1)])
    await t.until(Promise.race([mesh(t, 2).leave(), counting]))
    t.restart(2)
    await t.until(Promise.race([t.sleep(3_000), counting]))
    isOver = true
    await t.until(counting)
    expect(calls).toBeGreaterThan(500)
    expect(await t.until(stock(t, 0).get(key))).toBe(calls)
  })

  it('changes a large hash in place, and the next primary goes on with it', { tags: ['long'] }, async () => {
    const t = await withProducts(3, 1408)
    const key = keyOf(t, 2)
    const fields = times(300, i => [`field ${i}`, i]).flat()
    expect(await t.until(stock(t, 0).apply(key, 'HSET', ...fields))).toBe(300)
    const count = async (by: number): Promise<void> => {
      for (const _ of times(100, () => 0)) await stock(t, by).apply(key, 'HINCRBY', 'visits', 1)
    }
    const counting = Promise.all([count(0), count(1), mesh(t, 2).leave()])
    await t.until(counting)
    const hash = (await t.until(stock(t, 0).get(key))) as Map<string, Buffer>
    expect([hash.size, String(hash.get('visits')), String(hash.get('field 299'))]).toEqual([301, '200', '299'])
  })

  it('releases a lock only for its holder', async () => {
    const t = await withProducts(2, 1404)
    const take = (by: number, token: string) => stock(t, by).apply('lock', 'SET', token, 'NX', 'PX', 5_000)
    expect(await t.until(Promise.all([take(0, 'a'), take(1, 'b')]))).toContain('OK')
    const holder = String(await t.until(stock(t, 0).get('lock')))
    expect(await t.until(stock(t, 1).apply('lock', 'DELIFEQ', holder === 'a' ? 'b' : 'a'))).toBe(0)
    expect(await t.until(take(1, 'c'))).toBeNull()
    expect(await t.until(stock(t, 1).apply('lock', 'DELIFEQ', holder))).toBe(1)
    expect(await t.until(take(1, 'c'))).toBe('OK')
    await t.run('6s')
    expect(await t.until(stock(t, 1).has('lock'))).toBe(false)
  })

  it('keeps the tags of a value if only its time changes', async () => {
    const t = await withProducts(2, 1405)
    await t.until(stock(t, 0).set('lamp', { price: 30 }, { tags: ['summer'] }))
    expect(await t.until(stock(t, 1).apply('lamp', 'EXPIRE', 60))).toBe(1)
    expect((await t.until(stock(t, 1).getEntry('lamp')))?.tags).toEqual(['summer'])
    await t.until(stock(t, 1).invalidateTag('summer'))
    expect(await t.until(stock(t, 0).has('lamp'))).toBe(false)
  })

  it('says what is wrong, and changes nothing', async () => {
    const t = await withProducts(2, 1406)
    await t.until(stock(t, 0).set('lamp', { price: 30 }))
    const error = await errorOf(t, stock(t, 1).apply('lamp', 'INCR'))
    expect([error.code, (error.cause as Error).message]).toEqual([
      'ERR_MESH_VALUE',
      'WRONGTYPE Operation against a key holding the wrong kind of value'
    ])
    expect(await t.until(stock(t, 0).get('lamp'))).toEqual({ price: 30 })
    expect((await errorOf(t, stock(t, 1).apply('lamp', 'INC' as never))).message).toMatch(/to be one of GET, /)
    expect((await errorOf(t, stock(t, 1).apply('lamp', 'INCRBY', {} as never))).message).toMatch(/string, a number or/)
    const long = 'x'.repeat(5_000)
    for (const by of [0, 1]) {
      expect((await errorOf(t, stock(t, by).apply('lamp', 'EXPIRE', 1, long))).message).toMatch(
        /Unsupported option x+\.$/
      )
      const large = times(3, () => new Uint8Array(6 * 1024 ** 2))
      expect((await errorOf(t, stock(t, by).apply('lamp', 'HSET', ...large))).message).toMatch(/at most 15728640 bytes/)
    }
    expect((await errorOf(t, stock(t, 1).apply('new', 'SETRANGE', 2 ** 40, 'x'))).message).toMatch(/exceeds maximum/)
  })

  it('lets no value grow beyond maxValueBytes', async () => {
    const t = await withProducts(2, 1414, { maxValueBytes: '1kb' })
    const cache = stock(t, 1)
    const part = 'x'.repeat(600)
    await t.until(cache.apply('list', 'RPUSH', part))
    for (const grow of [() => cache.apply('list', 'RPUSH', part), () => cache.apply('text', 'SET', part + part)])
      expect((await errorOf(t, grow())).code).toBe('ERR_MESH_VALUE_TOO_LARGE')
    expect(await t.until(Promise.all([cache.apply('list', 'LLEN'), cache.has('text')]))).toEqual([1, false])
  })

  it('shrinks a value that a member with a higher maxValueBytes has written', async () => {
    const t = await formed(2, { seed: 1415 })
    const part = 'x'.repeat(600)
    await t.until(mesh(t, 0).cache('lists', { ttl: '1h' }).apply('list', 'RPUSH', part, part, part))
    const small = mesh(t, 1).cache('lists', { ttl: '1h', maxValueBytes: '1kb' })
    await t.until(small.apply('list', 'LPOP'))
    expect(await t.until(small.apply('list', 'LLEN'))).toBe(2)
  })

  it('refuses caches whose values it cannot make', async () => {
    const t = await formed(1, { seed: 1407 })
    const stored = mesh(t, 0).cache<unknown>('stored', { ttl: '1h', writer: () => {} })
    expect((await errorOf(t, stored.apply('k', 'INCR'))).message).toMatch(/has the option writer.*set or update/)
  })

  it('counts as a write only if it has changed the value, as a comparison does', async () => {
    const t = await formed(1, { seed: 1409 })
    const cache = mesh(t, 0).cache<unknown>('counted', { ttl: '1h' })
    await t.until(cache.apply('k', 'INCR'))
    await t.until(Promise.all([cache.apply('k', 'TTL'), cache.apply('k', 'GET'), cache.compareAndSet('k', null, 1)]))
    expect(cache.stats().writes).toBe(1)
  })

  it('tells the type and the time left in such a cache too', async () => {
    const t = await formed(1, { seed: 1408 })
    const stored = mesh(t, 0).cache<unknown>('stored', { ttl: '1h', writer: () => {} })
    await t.until(stored.set('k', 'row'))
    expect(await t.until(Promise.all([stored.apply('k', 'TYPE'), stored.apply('k', 'TTL')]))).toEqual(['string', 3_600])
  })
})

describe('transaction', () => {
  it('makes several commands take effect together, however many members call at once', async () => {
    const t = await withProducts(3, 1410)
    const visit = (by: number) =>
      stock(t, by).transaction('ada', run => {
        const visits = run('INCR')
        if (visits === 1) run('EXPIRE', 10)
        return visits
      })
    const visits = await t.until(Promise.all(times(30, i => visit(i % 3))))
    expect(visits.sort((a, b) => a - b)).toEqual(times(30, i => i + 1))
    await t.run('11s')
    expect(await t.until(stock(t, 0).has('ada'))).toBe(false)
  })

  it.each<[[CommandName, ...(string | number)[]][], string[]]>([
    [[['SET', 6]], []],
    [[['SET', 6, 'EX', 60]], []],
    [[['DEL'], ['INCR']], []],
    [[['SET', 6, 'KEEPTTL']], ['summer']],
    [[['INCR'], ['EXPIRE', 60]], ['summer']]
  ])('leaves the same tags as apply after %j', async (commands, tags) => {
    const t = await withProducts(1, 1414, { ttl: 'forever' })
    const cache = stock(t, 0)
    for (const key of ['one', 'all']) await t.until(cache.set(key, 5, { tags: ['summer'] }))
    for (const command of commands) await t.until(cache.apply('one', ...command))
    await t.until(cache.transaction('all', run => commands.map(command => run(...command))))
    for (const key of ['one', 'all']) expect((await t.until(cache.getEntry(key)))?.tags, key).toEqual(tags)
  })

  it('deletes a value, keeps its time and its tags, and writes nothing after an error', async () => {
    const t = await withProducts(2, 1411)
    await t.until(stock(t, 0).set('lamp', 5, { ttl: '10s', tags: ['summer'] }))
    const change = stock(t, 1).transaction('lamp', run => [run('DECR'), String(run('GET')), run('TTL')])
    expect(await t.until(change)).toEqual([4, '4', 10])
    expect(await t.until(stock(t, 0).getEntry('lamp'))).toMatchObject({ value: 4, tags: ['summer'] })
    const failing = stock(t, 1).transaction('lamp', run => {
      run('DEL')
      run('INCRBY', 'x')
    })
    expect((await errorOf(t, failing)).message).toMatch(/does not suit INCRBY.*not an integer/)
    expect(await t.until(stock(t, 0).get('lamp'))).toBe(4)
    expect(await t.until(stock(t, 1).transaction('lamp', run => run('DEL')))).toBe(1)
    expect(await t.until(stock(t, 0).has('lamp'))).toBe(false)
  })
})

it('a burst of commands that return large values reaches the backup in several messages', {
  tags: ['long']
}, async () => {
  const t = await withProducts(2, 1420, {}, { options: { memory: '100mb' } })
  const keys = keysOf(t, 0, 24)
  const value = 'x'.repeat(900_000)
  for (const key of keys) await t.until(products(t, 0).set(key, value))
  await t.run('1s')
  const replies = await t.until(Promise.all(keys.map(key => products(t, 0).apply(key, 'GETDEL'))))
  expect(replies.map(reply => reply?.length)).toEqual(keys.map(() => value.length))
  await t.run('1s')
  t.crash(0)
  expect(await t.until(products(t, 1).getMany(keys))).toEqual(keys.map(() => undefined))
})

it('a transaction refuses the same arguments as apply', async () => {
  const t = await withProducts(1, 9735)
  const work = products(t, 0).transaction('key', run => run('SET', { a: 1 } as never))
  expect(await errorOf(t, work)).toMatchObject({ code: 'ERR_MESH_OPTION' })
})
