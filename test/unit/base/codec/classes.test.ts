import { ObjectId, UUID } from 'bson'
import dayjs from 'dayjs'
import { Decimal } from 'decimal.js'
import { DateTime } from 'luxon'
import { describe, expect, expectTypeOf, it, onTestFinished, vi } from 'vitest'
import { type Classes, ClassTable, classCodec } from '../../../../lib/base/codec/classes.ts'
import { codecWith, defaultCodec, Undecodable } from '../../../../lib/base/codec/values.ts'
import { refusalOf } from '../../../support/refusal.ts'

const AT = { cache: 'rows', key: 'k' }

class Product {
  name = 'lamp'
  related: unknown

  get label(): string {
    return `a ${this.name}`
  }
}

const codecOf = (classes: Classes | 'plain') => codecWith(new ClassTable(classes))

function roundTrip<T>(value: T, classes: Classes): T {
  return codecOf(classes).decode(codecOf(classes).encode(value, AT), AT) as T
}

function refusalWith(value: unknown, classes: Classes): string {
  return refusalOf(() => codecOf(classes).encode(value, AT)).message
}

describe('an instance of a declared class', () => {
  it.each<[string, object]>([
    ['Decimal', new Decimal('-19.990000000000000000001')],
    ['ObjectId', new ObjectId()],
    ['UUID', new UUID()],
    ['URL', new URL('https://example.com/a?b=c')],
    ['Product', Object.assign(new Product(), { related: [new Date(5), 7n] })]
  ])('comes back as one: %s', (_, instance) => {
    const [back] = roundTrip([instance], { Decimal, ObjectId, UUID, URL, Product })
    expect(back).toStrictEqual(instance)
    expect(back).not.toBe(instance)
  })

  it('is rebuilt from its fields without its constructor or its setters', () => {
    const touched = vi.fn()
    class Guarded {
      constructor() {
        touched()
      }

      set name(_: string) {
        touched()
      }
    }
    const instance = Object.defineProperty(new Guarded(), 'name', { value: 'own', enumerable: true })
    expect(Object.entries(roundTrip(instance, { Guarded }))).toEqual([['name', 'own']])
    expect(touched).toHaveBeenCalledTimes(1)
  })

  it('uses the functions of its entry, whose types are inferred', () => {
    const entry = classCodec(DateTime, {
      encode: time => ({ ms: time.toMillis(), zone: time.zone.name }),
      decode: ({ ms, zone }) => DateTime.fromMillis(ms, { zone })
    })
    expectTypeOf(entry.decode).parameter(0).toEqualTypeOf<{ ms: number; zone: string }>()
    const time = DateTime.fromISO('2020-05-06T07:08:09', { zone: 'Asia/Tokyo' })
    expect(roundTrip({ time }, { DateTime: entry }).time.equals(time)).toBe(true)
  })

  it('may be a Sequelize instance without included models', () => {
    const row = Object.assign(new Product(), { dataValues: { id: 1 }, _options: { raw: true } })
    expect(roundTrip(row, { Product })).toStrictEqual(row)
  })

  it('is stored under the name of its entry', () => {
    class Renamed {}
    expect(codecOf({ Product: Renamed }).decode(codecOf({ Product }).encode(new Product(), AT))).toBeInstanceOf(Renamed)
  })
})

describe('an instance is refused', () => {
  it('with its path if its class is unknown, even if it extends a declared one', () => {
    class Lamp extends Product {}
    expect(refusalWith({ rows: [new Lamp()] }, { Product })).toContain(
      'value.rows[0] is a Lamp: add its class to the option `classes`'
    )
  })

  it.each([
    ['Mongoose', { $__: {}, _doc: {} }, 'query with lean(), and add ObjectId to the option `classes`'],
    ['MikroORM', { __meta: {}, __helper: {} }, 'store wrap(entity).toObject()'],
    ['Sequelize', { dataValues: {}, _options: { include: [] } }, 'store instance.get({ plain: true })']
  ])('with the advice for %s, declared or not, unless it has a codec', (_, internals, advice) => {
    const row = Object.assign(new Product(), internals)
    expect(refusalWith(row, {})).toContain(advice)
    expect(refusalWith(row, { Product })).toContain(advice)
    const entry = classCodec(Product, { encode: ({ name }) => name, decode: () => new Product() })
    expect(roundTrip(row, { Product: entry })).toStrictEqual(new Product())
  })

  it('as a namesake if the declared class is another copy of its own', () => {
    const classes = { ObjectId: class {} }
    const advice = 'value is an ObjectId, but the option `classes` has another class of that name'
    expect(refusalWith(new ObjectId(), classes)).toContain(advice)
    const ofCache = codecWith(new ClassTable({}, new ClassTable(classes)))
    expect(refusalOf(() => ofCache.encode(new ObjectId(), AT)).message).toContain(advice)
  })

  it.each([
    ['another time', () => new Date('2020-05-06')],
    ['this very millisecond', () => new Date()]
  ])('if its constructor ignores the string, as those of Luxon and Day.js do (%s)', (_, dateOf) => {
    vi.useFakeTimers({ toFake: ['Date'] })
    onTestFinished(() => void vi.useRealTimers())
    const classes = { DateTime, Dayjs: dayjs().constructor }
    expect(refusalWith(DateTime.fromJSDate(dateOf()), classes)).toContain(
      'its constructor does not rebuild it from its toJSON(): declare it as classes: { DateTime: classCodec(DateTime, {'
    )
    expect(refusalWith(dayjs(dateOf()), classes)).toContain('would not come back equal')
  })

  it('if it has a field that is no data, and the error offers a codec', () => {
    class Message {
      text = 'hello'
    }
    const advice = 'as classes: { Message: classCodec(Message, {'
    expect(refusalWith(Object.assign(new Message(), { [Symbol('kind')]: 1 }), { Message })).toContain(advice)
    expect(refusalWith(Object.assign(new Message(), { render: () => '' }), { Message })).toContain(advice)
  })

  it('if the string of its toJSON leaves out a field', () => {
    class Money {
      readonly amount: string
      currency = 'EUR'

      constructor(amount: string) {
        this.amount = amount
      }

      toJSON(): string {
        return this.amount
      }
    }
    expect(roundTrip(new Money('5'), { Money })).toStrictEqual(new Money('5'))
    expect(refusalWith(Object.assign(new Money('5'), { currency: 'USD' }), { Money })).toContain('not come back equal')
  })

  it('if it has private members, which the string of its toJSON may leave out', () => {
    class Money {
      readonly #amount: string
      readonly #currency: string

      constructor(amount: string, currency = 'EUR') {
        this.#amount = amount
        this.#currency = currency
      }

      get currency(): string {
        return this.#currency
      }

      toJSON(): string {
        return this.#amount
      }
    }
    class Link extends URL {
      #clicks = 0

      click(): number {
        return ++this.#clicks
      }
    }
    expect(refusalWith(new Money('500', 'JPY'), { Money })).toContain('it has private members')
    expect(refusalWith(new Link('https://example.com'), { Link })).toContain('it has private members')
  })

  it.each(['isVerified', Symbol('isVerified')])('if it would lose the field %s, which is not enumerable', key => {
    const withField = (instance: object) => Object.defineProperty(instance, key, { value: true })
    expect(refusalWith(withField(new Decimal(5)), { Decimal })).toContain('does not rebuild it')
    expect(refusalWith(withField(new Product()), { Product })).toContain('not enumerable')
  })

  it('if it would lose a field whose key is a symbol', () => {
    const withField = (instance: object) => Object.assign(instance, { [Symbol('role')]: 'admin' })
    expect(refusalWith(withField(new Decimal(5)), { Decimal })).toContain('does not rebuild it')
    expect(refusalWith(withField(new Product()), { Product })).toMatch(/symbol/i)
  })

  it('if it has state beside its fields', () => {
    class Account {
      name = 'Ada'
      readonly #balance = 5

      get balance(): number {
        return this.#balance
      }
    }
    class Savings extends Account {}
    class Tags extends Set {}
    const classes = { Savings, Tags, Product }
    expect(refusalWith(new Savings(), classes)).toContain('it has private members')
    expect(refusalWith(new Tags(), classes)).toContain('it has the state of a built-in class')
    expect(refusalWith(Object.defineProperty(new Product(), 'id', { value: 1 }), classes)).toContain('not enumerable')
  })

  it('if a field or the result of its `encode` cannot be stored', () => {
    const product = new Product()
    product.related = { product }
    expect(refusalWith(product, { Product })).toContain('value.related.product refers back to value')
    const lazy = classCodec(Product, { encode: async ({ name }) => name, decode: () => new Product() })
    expect(refusalWith(product, { Product: lazy })).toContain('value.encode() is a Promise')
  })

  it('beyond 128 levels of instances', () => {
    const nested = (levels: number): unknown =>
      levels === 0 ? null : Object.assign(new Product(), { related: nested(levels - 1) })
    expect(roundTrip(nested(128), { Product })).toStrictEqual(nested(128))
    expect(refusalWith(nested(129), { Product })).toContain('nested deeper')
  })
})

describe('a stored instance', () => {
  const bytes = codecOf({ Decimal, Product }).encode([new Decimal('19.99'), new Product()], AT)

  it('cannot be decoded without its class, and selects no global one', () => {
    const error = refusalOf(() => codecOf({ Decimal }).decode(bytes, AT))
    expect(error).toBeInstanceOf(Undecodable)
    expect(error.message).toContain('its class "Product" is not declared in this process')
    for (const name of ['Function', 'constructor', '__proto__']) {
      const forged = codecOf({ [name]: URL }).encode(new URL('https://example.com'), AT)
      expect(refusalOf(() => defaultCodec.decode(forged, AT))).toBeInstanceOf(Undecodable)
    }
  })

  it('cannot be decoded by an entry that has got its own functions since', () => {
    const entry = classCodec(Product, { encode: ({ name }) => name, decode: () => new Product() })
    expect(refusalOf(() => codecOf({ Decimal, Product: entry }).decode(bytes, AT)).message).toContain('in another way')
  })

  it("is its string or its fields with 'plain'", () => {
    expect(codecOf('plain').decode(bytes, AT)).toStrictEqual(['19.99', { name: 'lamp', related: undefined }])
  })
})

describe('a table', () => {
  it('refuses an instance of the outer table whose name it has given to another class', () => {
    class Other {}
    const codec = codecWith(new ClassTable({ Product: Other }, new ClassTable({ Product, Decimal })))
    expect(codec.decode(codec.encode(new Decimal(1), AT))).toBeInstanceOf(Decimal)
    expect(refusalOf(() => codec.encode(new Product(), AT)).code).toBe('ERR_MESH_VALUE')
  })
})
