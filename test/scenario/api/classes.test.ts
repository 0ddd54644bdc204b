/** The option `classes` in a mesh. `test/unit/base/codec/classes.test.ts` has the rules for single instances. */
import { Decimal } from 'decimal.js'
import { describe, expect, it, onTestFinished } from 'vitest'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import { type Classes, createMesh, sharedMesh } from '../../../lib/index.ts'
import { refusalOf } from '../../support/refusal.ts'
import { errorOf, formed, keyOf, mesh, products, withProducts } from '../../support/scenario.ts'

it('a process that lacks a class loads the value itself, and fails without a loader', async () => {
  const t = await formed(3, { seed: 13_102, options: index => ({ classes: index === 0 ? { Decimal } : {} }) })
  const key = keyOf(t, 0)
  await t.until(mesh(t, 0).cache('products', { ttl: '1h' }).set(key, new Decimal('19.99')))
  expect(
    await t.until(
      mesh(t, 1)
        .cache('products', { ttl: '1h', load: () => 'own' })
        .get(key)
    )
  ).toBe('own')
  expect((await errorOf(t, products(t, 2).get(key))).message).toContain('its class "Decimal" is not declared')
  expect(await t.until(products(t, 0).get(key))).toStrictEqual(new Decimal('19.99'))
})

it('the classes of a cache apply to no other cache', async () => {
  const t = await withProducts(1, 13_103, { classes: { Decimal } })
  await t.until(products(t, 0).set('price', new Decimal(5)))
  const refused = mesh(t, 0).cache('carts', { ttl: '1h' }).set('price', new Decimal(5))
  expect(await errorOf(t, refused)).toMatchObject({ code: 'ERR_MESH_VALUE' })
})

it('a cache with classes takes commands, except on a value with instances', async () => {
  const t = await withProducts(2, 13_104, {}, { options: { classes: { Decimal } } })
  expect(await t.until(products(t, 0).apply('visits', 'INCR'))).toBe(1)
  const key = keyOf(t, 1)
  await t.until(products(t, 0).set(key, [new Decimal(5)]))
  expect(await errorOf(t, products(t, 0).apply(key, 'LLEN'))).toMatchObject({ code: 'ERR_MESH_VALUE' })
})

it('the message of a topic may contain the classes of the mesh', async () => {
  const t = await formed(2, { seed: 13_105, options: { classes: { Decimal } } })
  const received: unknown[] = []
  mesh(t, 1)
    .topic('prices')
    .subscribe(message => void received.push(message))
  await t.run('1s')
  mesh(t, 0)
    .topic('prices')
    .publish({ price: new Decimal(5) })
  await t.run('1s')
  expect(received).toStrictEqual([{ price: new Decimal(5) }])
})

it('a message with a class that the listeners lack is one gap, in its place among the others', async () => {
  const t = await formed(2, { seed: 13_107, options: index => ({ classes: index === 0 ? { Decimal } : {} }) })
  const received: unknown[] = []
  const prices = mesh(t, 1).topic('prices')
  prices.subscribe(message => void received.push(message))
  prices.subscribe(() => {})
  prices.onGap(() => received.push('gap'))
  await t.run('1s')
  for (const message of [1, new Decimal(2), 3]) mesh(t, 0).topic('prices').publish(message)
  await t.run('1s')
  expect(received).toEqual([1, 'gap', 3])
})

it('two bundles declare one cache with their own copies of a class', async () => {
  const t = await formed(1, { seed: 13_108 })
  const bundle = () => {
    class Product {}
    return { Product, cache: mesh(t, 0).cache('products', { ttl: '1h', classes: { Product } }) }
  }
  const first = bundle()
  const second = bundle()
  mesh(t, 0).cache('products', { ttl: '1h' })
  await t.until(first.cache.set('both', [new first.Product(), new second.Product()]))
  expect(await t.until(first.cache.get('both'))).toEqual([expect.any(second.Product), expect.any(second.Product)])
})

describe.each(['sharedMesh', 'a cache'])('a second class of one name in %s', place => {
  /** Declares each class as `User`, and returns the warnings. */
  async function warningsFor(...types: Classes[string][]): Promise<string[]> {
    const warnings: string[] = []
    const warn = (fields: object, message: string): void => {
      if ('code' in fields && fields.code === 'CACHEMESH_CLASS_REPLACED') warnings.push(message)
    }
    const options = { name: 'replaced classes', listen: false, log: { ...noLog, warn } } as const
    const shared = await sharedMesh(options)
    onTestFinished(async () => void (await shared.leave()))
    for (const User of types) {
      if (place === 'sharedMesh') await sharedMesh({ ...options, classes: { User } })
      else shared.cache('users', { ttl: '1h', classes: { User } })
    }
    return warnings
  }

  class Customer {
    cart = []
  }
  class Admin {
    rights = []
  }
  const extending = (Base: new () => object) => class extends Base {}

  it('gets no warning if it is a copy of the first', async () => {
    expect(await warningsFor(extending(Customer), extending(Customer))).toEqual([])
  })

  it('gets one warning if it differs', async () => {
    expect(await warningsFor(Customer, Admin, Customer)).toEqual([expect.stringMatching(/'User'.* its own name/)])
  })

  it('gets a warning if only the class that it extends differs', async () => {
    expect(await warningsFor(extending(Customer), extending(Admin))).toHaveLength(1)
  })
})

it('`sharedMesh` takes the new classes of a module that is evaluated again', async () => {
  const evaluate = async () => {
    class Product {}
    const shared = await sharedMesh({ name: 'reloaded classes', listen: false, classes: { Product } })
    return { Product, shared, cache: shared.cache('products', { ttl: '1h' }) }
  }
  const before = await evaluate()
  const after = await evaluate()
  await after.cache.setMany([
    ['old', new before.Product()],
    ['new', new after.Product()]
  ])
  expect(await after.cache.getMany(['old', 'new'])).toEqual([expect.any(after.Product), expect.any(after.Product)])
  await after.shared.leave()
})

it.each<[unknown, string]>([
  [[Decimal], 'an object with classes by name'],
  [{ Decimal: undefined }, 'Decimal in classes'],
  [{ Decimal: () => {} }, 'a class, or classCodec(Class, { encode, decode })'],
  [{ Decimal: { class: Decimal, encode: String } }, 'a class, or classCodec']
])('the option %o is refused', async (classes, text) => {
  await expect(createMesh({ name: 'wrong classes', listen: false, classes: classes as never })).rejects.toThrow(text)
})

it('a cache cannot have both classes and a codec', async () => {
  const t = await formed(1, { seed: 13_106 })
  const codec = { encode: () => Buffer.alloc(0), decode: () => 0 }
  const declare = () => mesh(t, 0).cache('products', { ttl: '1h', codec, classes: { Decimal } })
  expect(refusalOf(declare).message).toContain('left out in a cache with a codec')
})
