/** Instances of declared classes come back equal, wherever they are in a value and whichever copy answers. */
import { ObjectId } from 'bson'
import { Decimal } from 'decimal.js'
import * as fc from 'fast-check'
import { DateTime } from 'luxon'
import { expect, it } from 'vitest'
import { classCodec } from '../../lib/index.ts'
import { keysHeldBy } from '../support/copied.ts'
import { products, withProducts } from '../support/scenario.ts'

class Entity {
  readonly content: unknown

  constructor(content: unknown) {
    this.content = content
  }
}

class Sealed {
  readonly #content: unknown

  constructor(content: unknown) {
    this.#content = content
  }

  open(): unknown {
    return this.#content
  }
}

const OF_MESH = {
  Decimal,
  ObjectId,
  DateTime: classCodec(DateTime, { encode: time => time.toMillis(), decode: ms => DateTime.fromMillis(ms) })
}
const OF_CACHE = {
  Entity,
  Sealed: classCodec(Sealed, { encode: sealed => sealed.open(), decode: content => new Sealed(content) })
}

const { value: anyValue } = fc.letrec(tie => ({
  value: fc.oneof(
    { maxDepth: 4 },
    fc.oneof(fc.string({ unit: 'binary' }), fc.double(), fc.bigInt(), fc.constant(null)),
    fc.double().map(number => new Decimal(number)),
    fc.uint8Array({ minLength: 12, maxLength: 12 }).map(bytes => new ObjectId(bytes)),
    fc.integer().map(ms => DateTime.fromMillis(ms)),
    tie('value').map(content => new Entity(content)),
    tie('value').map(content => new Sealed(content)),
    fc.array(tie('value'), { maxLength: 3 }),
    fc.dictionary(fc.string(), tie('value'), { maxKeys: 3, noNullPrototype: true }),
    fc.array(fc.tuple(tie('value'), tie('value')), { maxLength: 2 }).map(entries => new Map(entries))
  )
}))

/** The class and the whole state of each part, including what `toEqual` cannot see. */
function described(value: unknown): unknown {
  if (typeof value !== 'object' || value === null) return value
  if (value instanceof Sealed) return [Sealed, described(value.open())]
  if (value instanceof Map) return [Map, described([...value])]
  if ('toJSON' in value && typeof value.toJSON === 'function') return [value.constructor, value.toJSON()]
  return [Object.getPrototypeOf(value).constructor, Object.entries(value).map(([key, part]) => [key, described(part)])]
}

it.each(['copy', 'frozen'] as const)(
  'from the primary, a near copy and a backup (%s)',
  { tags: ['long'] },
  async values => {
    const t = await withProducts(3, 13_101, { values, classes: OF_CACHE }, { options: { classes: OF_MESH } })
    const [key] = keysHeldBy(t, 1, 0, 1) as [string]
    const sources = new Set<string>()
    const read = async (by: number): Promise<unknown> => {
      const entry = await t.until(products(t, by).getEntry(key))
      sources.add(entry?.from as string)
      return described(entry?.value)
    }
    await fc.assert(
      fc.asyncProperty(anyValue, async value => {
        await t.until(products(t, 1).set(key, value))
        const found = [await read(0), await read(2), await read(2)]
        t.pause(0)
        found.push(await read(1))
        t.resume(0)
        expect(found).toEqual(found.map(() => described(value)))
      }),
      { numRuns: 60 }
    )
    expect([...sources].sort()).toEqual(['backup', 'local', 'near', 'primary'])
  }
)
