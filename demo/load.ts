/**
 * The visitors of the shop: together they open about 300 pages a second. Some are merchants, who change a price now and
 * then. Each waits for the page before the next click, so a slow machine gets less to do.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { popularProduct } from './catalogue.ts'
import { counted } from './metrics.ts'
import type { Shops } from './shops.ts'

const VISITORS = 30
const PAUSE_MS_MAX = 200
/** The share of visits that change a price. */
const PRICE_CHANGES = 0.01

export class Visitors {
  readonly #shops: Shops
  #views = 0
  #failed = 0
  #lastFailure: unknown

  constructor(shops: Shops) {
    this.#shops = shops
  }

  start(): void {
    for (let i = 0; i < VISITORS; i++) void this.#browse()
  }

  /** Resolves after this number of visits. Failed ones count too, so a broken shop does not prolong the wait. */
  async untilVisits(visits: number): Promise<void> {
    while (this.#views + this.#failed < visits && this.#shops.running.length > 0) await sleep(PAUSE_MS_MAX)
  }

  /** Returns a function that summarizes the page views and failures since this call. */
  watch(): () => string {
    const views = this.#views
    const failed = this.#failed
    return () => {
      const failures = this.#failed - failed
      const reason = failures === 0 ? '' : ` (the last one: ${(this.#lastFailure as Error).message})`
      return `${counted(this.#views - views, 'page view')}, ${failures} failed${reason}`
    }
  }

  async #browse(): Promise<never> {
    for (;;) {
      await sleep(Math.random() * PAUSE_MS_MAX)
      // The shop has not opened yet, or is restarting.
      if (this.#shops.running.length === 0 || this.#shops.isClosed) continue
      const path = `/products/${popularProduct()}`
      try {
        if (Math.random() < PRICE_CHANGES) await this.#changePrice(path)
        else await this.#view(path)
      } catch (error) {
        this.#failed++
        this.#lastFailure = error
      }
    }
  }

  async #view(path: string): Promise<void> {
    await this.#shops.request(path)
    this.#views++
  }

  async #changePrice(path: string): Promise<void> {
    const priceCents = 500 + Math.floor(Math.random() * 20_000)
    await this.#shops.request(`${path}?priceCents=${priceCents}`, { method: 'PUT' })
  }
}
