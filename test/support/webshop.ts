/**
 * An application on every process of a simulated mesh. It reads products, changes some in the database and invalidates
 * them, and adds items to carts. It records what its users would notice of a fault.
 */
import type { Mesh } from '../../lib/api/mesh.ts'
import type { Cluster, ClusterOptions } from '../../lib/testing.ts'
import { cluster } from '../../lib/testing.ts'
import { mesh, orOurError, times } from './scenario.ts'

/** A near copy may lag by one lease after a fault, and its load took a moment too. */
const LAG_MS = 2_500
const REQUEST_EVERY_MS = 100
const PRODUCTS = 20
const CARTS = times(100, i => `cart-${i}`)

export interface Damage {
  staleReads: number
  failedGets: number
  lostItems: number
}

export class Webshop {
  readonly t: Cluster
  /** The longest time in which no process has confirmed a write. */
  longestGapMs = 0
  readonly #damage: Damage = { staleReads: 0, failedGets: 0, lostItems: 0 }
  readonly #rows = new Map<string, number>()
  readonly #invalidated: { readonly id: string; readonly row: number; readonly atMs: number }[] = []
  readonly #confirmed: { readonly cart: string; readonly item: number }[] = []
  #confirmedAtMs = 0
  #items = 0
  #isOpen = false

  constructor(size: number, options: Omit<ClusterOptions, 'start'>) {
    const load = async (id: string): Promise<number> => {
      const row = this.#rows.get(id) ?? 0
      await this.t.sleep(2)
      return row
    }
    const start = (member: Mesh): void => {
      member.cache('products', { ttl: '1h', load })
      member.cache('carts', { ttl: '1h' })
    }
    this.t = cluster(size, { ...options, start })
  }

  /** From now on, every process that has started gets requests. */
  async open(): Promise<void> {
    this.#isOpen = true
    this.#confirmedAtMs = this.t.now
    for (; this.#isOpen; await this.t.sleep(REQUEST_EVERY_MS))
      for (const member of this.#running()) {
        void this.#readProduct(member)
        if (this.t.random.float() < 0.1) void this.#changeProduct(member)
        void this.#addItem(member)
      }
  }

  /** Ends the requests, and looks for the confirmed items. */
  async close(): Promise<Damage> {
    this.#isOpen = false
    this.longestGapMs = Math.max(this.longestGapMs, this.t.now - this.#confirmedAtMs)
    await this.t.run('6s')
    const carts = await this.t.until((this.#running()[0] as Mesh).cache<number[]>('carts').getMany(CARTS))
    const lost = this.#confirmed.filter(({ cart, item }) => carts[CARTS.indexOf(cart)]?.includes(item) !== true)
    return { ...this.#damage, lostItems: lost.length }
  }

  /** Stops a process as a deploy does. */
  async stop(index: number): Promise<void> {
    await this.t.until(mesh(this.t, index).leave())
    this.t.crash(index)
  }

  #running(): Mesh[] {
    return this.t.meshes.filter((member, index) => this.t.isAlive(index) && member.state === 'ready')
  }

  async #readProduct(member: Mesh): Promise<void> {
    const id = `product-${this.t.random.integer(PRODUCTS)}`
    const due = this.#invalidated.findLast(change => change.id === id && change.atMs < this.t.now - LAG_MS)?.row ?? 0
    const row = await orOurError(member.cache<number>('products').get(id))
    if (row === undefined) this.#damage.failedGets++
    else if (row < due) this.#damage.staleReads++
  }

  async #changeProduct(member: Mesh): Promise<void> {
    const id = `product-${this.t.random.integer(PRODUCTS)}`
    const row = (this.#rows.get(id) ?? 0) + 1
    this.#rows.set(id, row)
    const result = await orOurError(member.cache('products').invalidate(id))
    if (result !== undefined) this.#invalidated.push({ id, row, atMs: this.t.now })
  }

  async #addItem(member: Mesh): Promise<void> {
    const cart = CARTS[this.t.random.integer(CARTS.length)] as string
    const item = this.#items++
    const items = await orOurError(member.cache<number[]>('carts').update(cart, (list = []) => [...list, item]))
    if (items === undefined) return
    this.#confirmed.push({ cart, item })
    this.longestGapMs = Math.max(this.longestGapMs, this.t.now - this.#confirmedAtMs)
    this.#confirmedAtMs = this.t.now
  }
}
