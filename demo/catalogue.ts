/** The products of the shop, as its database, its processes and its visitors know them. */

export const PRODUCTS = 5_000
const BESTSELLERS = 12
const MATERIALS = ['Oak', 'Linen', 'Copper', 'Glass', 'Steel', 'Paper', 'Wool', 'Cork', 'Clay', 'Silk']
const KINDS = ['lamp', 'desk', 'chair', 'vase', 'clock', 'shelf', 'bowl']

export interface Product {
  readonly id: string
  readonly name: string
  readonly priceCents: number
  /** The ids of the products of the same kind that sell best. */
  readonly bestsellers: readonly string[]
}

export interface ProductPage {
  readonly product: Product
  readonly bestsellers: readonly (Product | null)[]
}

/** Products with a small number sell best. */
export function newProduct(number: number): Product {
  const kind = number % KINDS.length
  const bestsellers = Array.from({ length: BESTSELLERS }, (_, i) => String(kind + (i + 1) * KINDS.length))
  const name = `${MATERIALS[number % MATERIALS.length]} ${KINDS[kind]} ${number}`
  return { id: String(number), name, priceCents: 500 + Math.floor(Math.random() * 20_000), bestsellers }
}

/** Returns a product id as buyers choose it. Few products are popular and most are not, by Zipf's law. */
export function popularProduct(): string {
  return String(Math.floor((PRODUCTS + 1) ** Math.random()))
}

/** The most popular products. Nearly all bestsellers are among them. */
export const POPULAR: readonly string[] = Array.from({ length: 100 }, (_, i) => String(i + 1))

/** Returns the id of a product that hardly anybody wants. */
export function rareProduct(): string {
  return String(PRODUCTS - Math.floor(Math.random() * (PRODUCTS / 2)))
}
