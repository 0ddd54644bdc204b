/**
 * Carts in the random histories of regions: each region has a copy, and adds items without asking the others. The cache
 * merges carts that were changed apart. So all regions end with the same carts, and two regions lose no item. Of three that
 * change a cart at once, one may lose an item.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'

const KEYS = ['ada', 'bob', 'eve', 'joe']

export class RegionCarts {
  readonly #t: Cluster
  readonly #random: Random
  readonly #mayLoseItems: boolean
  /** The items whose `update` was confirmed. */
  readonly #added = new Map<string, Set<number>>(KEYS.map(key => [key, new Set()]))
  #items = 0

  constructor(t: Cluster, random: Random, mayLoseItems: boolean) {
    this.#t = t
    this.#random = random
    this.#mayLoseItems = mayLoseItems
  }

  static declare(mesh: Mesh): void {
    mesh.cache<number[]>('carts', {
      ttl: '1d',
      regions: 'copy',
      merge: (a, b) => [...new Set([...a.value, ...b.value])].sort((x, y) => x - y)
    })
  }

  add(index: number): void {
    const key = KEYS[this.#random.integer(KEYS.length)] as string
    const item = this.#items++
    // Errors are expected while members crash.
    this.#at(index)
      .update(key, (cart = []) => [...cart, item])
      .then(
        () => this.#added.get(key)?.add(item),
        () => {}
      )
  }

  async judge(members: readonly number[]): Promise<void> {
    for (const [key, added] of this.#added) {
      const carts = await this.#t.until(Promise.all(members.map(index => this.#at(index).get(key))))
      const [first = []] = carts
      const missing = this.#mayLoseItems ? [] : [...added].filter(item => !first.includes(item))
      if (missing.length > 0)
        throw new Error(`merged carts keep all items: ${key} has lost ${missing}, and has ${first}`)
      const texts = new Set(carts.map(cart => `${cart}`))
      if (texts.size > 1) throw new Error(`regions converge: the carts of ${key} are ${[...texts].join(' and ')}`)
    }
  }

  #at(index: number): Cache<number[]> {
    return (this.#t.meshes[index] as Mesh).cache<number[]>('carts')
  }
}
