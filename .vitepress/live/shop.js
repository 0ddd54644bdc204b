/**
 * A shop of five processes in the browser. They share a cache, and one more member serves the dashboard. All of them
 * run the production code in the simulator.
 *
 * The simulator makes its own time. Here it follows the clock of the browser.
 */
import { newProduct, popularProduct } from '../../demo/catalogue.ts'
import { zlibCompressor } from '../../lib/adapters/zlib.ts'
import { noTracing } from '../../lib/base/ports/tracing.ts'
import { Cluster } from '../../lib/sim/cluster.ts'
import { Process } from '../../lib/sim/world.ts'

const PROCESSES = [1, 2, 3, 4, 5]
const STEP_MS = 20
/** Each visit reads 13 products. */
const VISITS_PER_MS = 0.05
/** The share of visits that change a price. */
const PRICE_CHANGES = 0.01
/**
 * Browsers wake a tab in the background once a second. After some minutes it sleeps for longer. Then the machines of the
 * shop sleep too, and only their clocks go on. So the shop never has to hurry.
 */
const STEP_MS_MAX = 1_500
const OPENING_MS = 3_000
const DATABASE_MS = 30
const WAIT_MS_MAX = 60_000

export class Shop {
  isSplit = false
  /** The calls of the database for each product. */
  #calls = new Map()
  #cluster = new Cluster(
    PROCESSES.length + 1,
    {
      seed: Date.now(),
      options: index => (index === 0 ? { host: 'dashboard', weight: 0 } : { host: `shop-${index}` }),
      start: mesh => mesh.cache('products', { ttl: '10m', load: id => this.#load(id) })
    },
    { drain, detach: work => work(), compressor: zlibCompressor, tracing: noTracing }
  )
  #wallClock = this.#cluster.world.clockOf(new Process('clock on the wall', 0))

  constructor() {
    this.#moveClocks(this.#clockAheadMs() - OPENING_MS)
  }

  /** Lets the processes find each other and take their shares, as fast as the browser can. */
  async open() {
    await this.#cluster.run(OPENING_MS)
  }

  /** The member that shows the dashboard. It stores nothing. */
  get page() {
    return this.#cluster.meshes[0]
  }

  get running() {
    return PROCESSES.filter(index => this.#cluster.isAlive(index))
  }

  get killed() {
    return PROCESSES.filter(index => !this.#cluster.isAlive(index))
  }

  callsFor(id) {
    return this.#calls.get(id) ?? 0
  }

  productsOf(index) {
    return this.#cluster.meshes[index].cache('products')
  }

  /** True if the dashboard sees this process as a healthy member. */
  isMember(index) {
    const { id } = this.#cluster.meshes[index]
    return this.page.members.some(member => member.id === id && member.status === 'alive')
  }

  kill(index) {
    this.#cluster.crash(index)
  }

  start(index) {
    this.#cluster.restart(index, { clockAheadMs: this.#clockAheadMs() })
  }

  /** Cuts these processes off from the dashboard and from all others. */
  cutOff(far) {
    this.isSplit = true
    this.#cluster.cut(far, [0, ...PROCESSES.filter(index => !far.includes(index))])
  }

  heal() {
    this.isSplit = false
    this.#cluster.heal()
  }

  /** Returns how long it took. */
  async until(what, isTrue) {
    const beganMs = this.#cluster.now
    while (!isTrue()) {
      if (this.#cluster.now - beganMs > WAIT_MS_MAX) throw new Error(`A minute was not enough until ${what}.`)
      await this.#cluster.sleep(STEP_MS)
    }
    return `${((this.#cluster.now - beganMs) / 1_000).toFixed(1)} s`
  }

  /** Lets the time of the shop pass as fast as that of its visitor. */
  async live() {
    for (let doneMs = performance.now(); ; ) {
      await new Promise(resolve => setTimeout(resolve, STEP_MS))
      const passedMs = performance.now() - doneMs
      const stepMs = Math.min(passedMs, STEP_MS_MAX)
      doneMs += passedMs
      if (stepMs < passedMs) this.#moveClocks(passedMs - stepMs)
      this.#visit(stepMs * VISITS_PER_MS)
      await this.#cluster.run(stepMs)
    }
  }

  #moveClocks(ms) {
    for (const index of [0, ...PROCESSES]) this.#cluster.jumpClock(index, ms)
  }

  #visit(count) {
    const { running } = this
    const visits = Array.from({ length: Math.round(count) }, () => {
      const products = this.productsOf(running[Math.floor(Math.random() * running.length)])
      return Math.random() < PRICE_CHANGES ? products.delete(popularProduct()) : viewPage(products, popularProduct())
    })
    // The dashboard counts those that fail.
    void Promise.allSettled(visits)
  }

  async #load(id) {
    this.#calls.set(id, this.callsFor(id) + 1)
    await this.#cluster.sleep(DATABASE_MS)
    return newProduct(Number(id))
  }

  /** The clocks of the processes show the time of the visitor. */
  #clockAheadMs() {
    return Date.now() - this.#wallClock.wall()
  }
}

/** Reads what a product page of the demo reads: the product, and the bestsellers of its kind. */
async function viewPage(products, id) {
  const { bestsellers } = await products.get(id)
  await products.getMany(bestsellers)
}

const { port1: inbox, port2: outbox } = new MessageChannel()

/** A message arrives when all promise jobs have run. */
function drain() {
  return new Promise(resolve => {
    inbox.onmessage = resolve
    outbox.postMessage(undefined)
  })
}
