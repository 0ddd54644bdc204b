/** A command, a transaction or a write that deletes a value keeps the promises of `delete`. */
import { describe, expect, it } from 'vitest'
import type { Cache } from '../../../lib/api/cache.ts'
import { formed, keyOf, mesh, products, withProducts } from '../../support/scenario.ts'

const WAYS: Record<string, (cache: Cache<unknown>, key: string) => Promise<unknown>> = {
  apply: (cache, key) => cache.apply(key, 'GETDEL'),
  transaction: (cache, key) => cache.transaction(key, run => run('DEL')),
  'a time that has passed': (cache, key) => cache.set(key, 'over', { expiresAt: 0 })
}

describe.each(Object.entries(WAYS))('a delete by %s', (_, remove) => {
  it('reaches the other versions of a cache without a loader', async () => {
    const t = await formed(2, { seed: 1420 })
    const older = mesh(t, 0).cache('carts', { ttl: '1h' })
    const newer = mesh(t, 1).cache('carts', { ttl: '1h', version: 2 })
    await t.run('1s')
    await t.until(Promise.all([older.set('ada', 'lamp'), newer.set('ada', 'desk')]))
    await t.until(remove(older, 'ada'))
    expect(await t.until(newer.get('ada'))).toBeUndefined()
  })

  it('lasts if the primary crashes right after it', async () => {
    const t = await withProducts(3, 1421)
    const key = keyOf(t, 0)
    await t.until(products(t, 0).set(key, 'lamp', { backupAcks: 1 }))
    await t.until(remove(products(t, 0), key).then(() => t.crash(0)))
    await t.run('5s')
    expect(await t.until(products(t, 1).get(key))).toBeUndefined()
  })

  it('emits the event invalidate', async () => {
    const t = await withProducts(1, 1422)
    const events: unknown[] = []
    products(t, 0).on('invalidate', event => events.push(event))
    await t.until(products(t, 0).set('lamp', 1))
    await t.until(remove(products(t, 0), 'lamp'))
    await t.run('1s')
    expect(events).toMatchObject([{ key: 'lamp' }])
  })

  it('drops the near copies of the caller and of another holder, which emits the event too', async () => {
    const t = await withProducts(3, 1423)
    const key = keyOf(t, 1)
    const holders = [products(t, 0), products(t, 2)]
    await t.until(products(t, 1).set(key, 1))
    await t.run('1s')
    await t.until(Promise.all(holders.map(holder => holder.get(key))))
    expect(holders.map(holder => holder.peek(key))).toEqual([1, 1])
    const events: unknown[] = []
    products(t, 2).on('invalidate', event => events.push(event))
    await t.until(remove(products(t, 0), key))
    expect(holders.map(holder => holder.peek(key))).toEqual([undefined, undefined])
    await t.run('1s')
    expect(events).toMatchObject([{ key }])
  })
})

// A transaction first reads from the primary, and that already drops the copy of its caller.
it.each(['apply', 'a time that has passed'])('a delete by %s emits the event for the copy of the caller', async way => {
  const t = await withProducts(2, 1423)
  const key = keyOf(t, 1)
  await t.until(products(t, 1).set(key, 1))
  await t.run('1s')
  await t.until(products(t, 0).get(key))
  const events: unknown[] = []
  products(t, 0).on('invalidate', event => events.push(event))
  await t.until(WAYS[way]!(products(t, 0), key))
  await t.run('1s')
  expect(events).toMatchObject([{ key }])
})

it('an expired value for a free key deletes nothing, so Memcached clients can ask with it whether a key exists', async () => {
  const t = await formed(2, { seed: 1424 })
  const older = mesh(t, 0).cache('carts', { ttl: '1h' })
  const newer = mesh(t, 1).cache('carts', { ttl: '1h', version: 2 })
  await t.run('1s')
  await t.until(newer.set('ada', 'desk'))
  expect(await t.until(older.compareAndSet('ada', null, '', { expiresAt: 0 }))).not.toBe(false)
  expect(await t.until(newer.get('ada'))).toBe('desk')
})

it('DEL of a missing key keeps a running load from being stored', async () => {
  let row = 'old'
  const load = async (): Promise<string> => {
    const found = row
    await t.sleep('200ms')
    return found
  }
  const t = await withProducts(2, 1423, { load })
  const reading = products(t, 1).get('lamp')
  await t.run('50ms')
  row = 'new'
  expect(await t.until(products(t, 0).apply('lamp', 'DEL'))).toBe(0)
  await t.until(reading)
  expect(await t.until(products(t, 0).get('lamp'))).toBe('new')
})
