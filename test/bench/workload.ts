/** The values and the key distribution that several benchmarks share. */
import type { Random } from '../../lib/base/ports/runtime.ts'

const WORDS = 'light steel frame with soft grip for daily use in house and garden made to last many years'.split(' ')
/** Their lengths differ, because a store can overwrite a value of the same length in place, and real values vary. */
const DESCRIPTIONS = Array.from({ length: 17 }, (_, n) =>
  Array.from({ length: 64 + n }, (_, i) => WORDS[(n + i * 7) % WORDS.length]).join(' ')
)

export type Product = ReturnType<typeof product>

/** A nested object of about 1.1 KB as JSON. */
export function product(id: number, version: number) {
  return {
    id,
    version,
    sku: `SKU-${id}`,
    name: `Garden tool number ${id}`,
    slug: `garden-tool-number-${id}`,
    active: true,
    description: `${id} ${DESCRIPTIONS[version % DESCRIPTIONS.length]}`,
    price: { amount: 1_999 + (id % 500), currency: 'EUR', tax: 0.19 },
    brand: { id: id % 300, name: `Brand ${id % 300}` },
    rating: { mean: 4.5, count: id % 1_000 },
    tags: ['garden', 'tools', 'sale', `group-${id % 50}`],
    images: [`/media/products/${id}/front.webp`, `/media/products/${id}/side.webp`],
    variants: ['S', 'M', 'L'].map((size, i) => ({
      id: id * 3 + i,
      size,
      colour: 'green',
      stock: (id + i) % 40,
      grams: 450
    })),
    categoryId: id % 90,
    shopId: 1,
    warehouse: 'north',
    deletedAt: null,
    featured: false,
    createdAt: '2024-03-01T10:00:00.000Z',
    updatedAt: '2024-06-01T12:30:00.000Z'
  }
}

/** Texts whose lengths vary by up to a fifth around `meanLength`. Each call returns the next one. */
export function varyingTexts(meanLength: number): () => string {
  const texts = Array.from({ length: 17 }, (_, n) => 'x'.repeat(Math.round(meanLength * (0.8 + n / 40))))
  let calls = 0
  return () => texts[calls++ % texts.length] as string
}

/** The value as a database driver would return it: parsed, so that it shares no strings with other values. */
export function parsed<V>(value: V): V {
  return JSON.parse(JSON.stringify(value))
}

/** Draws numbers below `keys`. The number of rank r is drawn in proportion to r^-skew, so 0 is the most popular one. */
export function zipf(keys: number, skew: number, random: Random): () => number {
  const sums = new Float64Array(keys)
  let sum = 0
  for (let rank = 0; rank < keys; rank++) {
    sum += (rank + 1) ** -skew
    sums[rank] = sum
  }
  return () => {
    const at = random.float() * sum
    let low = 0
    let high = keys - 1
    while (low < high) {
      const middle = (low + high) >> 1
      if ((sums[middle] as number) < at) low = middle + 1
      else high = middle
    }
    return low
  }
}
