/**
 * The buttons of the dashboard. Each does something to the shop that a cache must survive, and reports the outcome. All
 * numbers are measured.
 */
import { spawn } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Cache, type Member, type Mesh, MeshError } from 'cachemesh'
import type { Action } from 'cachemesh/dashboard'
import { ask } from './ask.ts'
import { type Product, type ProductPage, popularProduct, rareProduct } from './catalogue.ts'
import type { Visitors } from './load.ts'
import { countCalls, counted } from './metrics.ts'
import { cutOff } from './network.ts'
import { Client, hasPostgres } from './postgres.ts'
import { SHOPS_MAX, type Shop, type Shops } from './shops.ts'

const READERS = 1_000
const WRITES = 30
/** With so many readers in each poll, a product has a good share of all reads, and is soon sampled. */
const READERS_OF_WRONG_PRICE = 50
const FREEZE_MS = 3_000
const WAIT_MS_MAX = 60_000
const POLL_MS = 20
const CLOCKS_APART_MS = 500
const WITHOUT_POSTGRES =
  'This needs PostgreSQL, which is in the package PGlite. Run npm install cachemesh @electric-sql/pglite, and then npx cachemesh demo.'

type Report = Parameters<Action>[0]

interface Turn {
  readonly label: string
  readonly ended: Promise<unknown>
}

export class Scenario {
  readonly actions = this.#inTurns({
    '1,000 readers want one missing key': report => this.#wantMissingKey(report),
    'Kill a process': report => this.#ifUnsplit(2, () => this.#kill(report)),
    'Freeze one': report => this.#ifUnsplit(2, () => this.#freeze(report)),
    'Add one': () => this.#ifUnsplit(0, () => this.#add()),
    'Restart all': report => this.#ifUnsplit(1, () => this.#restartAll(report)),
    'Split the network': report => this.#ifUnsplit(2, () => this.#split(report)),
    'Heal it': report => this.#heal(report),
    'Write here, read there': report => this.#writeHereReadThere(report),
    'Change a price in the database': report => this.#changeInDatabase(report),
    'Forget an invalidation': report => this.#ifUnsplit(1, () => this.#forgetInvalidation(report))
  })
  readonly #mesh: Mesh
  readonly #products: Cache<Product | null>
  readonly #shops: Shops
  readonly #visitors: Visitors
  readonly #databaseUrl: string
  /** The processes on the other side of the split network. */
  #farSide: readonly Shop[] = []
  /** The side of the split network that has lost the quorum. Empty without a witness. */
  #withoutQuorum: readonly Shop[] = []
  /** The button that was pressed last, until it has completed. */
  #last: Turn | undefined

  constructor(mesh: Mesh, shops: Shops, visitors: Visitors, databaseUrl: string) {
    this.#mesh = mesh
    this.#products = mesh.cache('products')
    this.#shops = shops
    this.#visitors = visitors
    this.#databaseUrl = databaseUrl
  }

  async #wantMissingKey(report: Report): Promise<string> {
    const { running } = this.#shops
    const id = rareProduct()
    await this.#products.invalidate(id)
    const callsBefore = await countCalls(this.#databaseUrl, id)
    report(`No process has product ${id}. Now 1,000 readers want it at once, in ${running.length} processes.`)
    const beganMs = performance.now()
    const served = await Promise.all(
      running.map((shop, i) => {
        // The shares of all processes add up to 1,000.
        const readers = Math.floor((READERS + i) / running.length)
        return shop.request<number>(`/products/${id}?readers=${readers}`)
      })
    )
    const all = served.reduce((sum, readers) => sum + readers, 0)
    const calls = (await countCalls(this.#databaseUrl, id)) - callsBefore
    const reason = this.#withoutQuorum.length > 0 ? ' Each process without a quorum loads by itself.' : reasonFor(calls)
    return `${counted(all, 'reader')}, ${counted(calls, 'database call')}, ${secondsSince(beganMs)}.${reason}`
  }

  async #kill(report: Report): Promise<string> {
    const [victim, ...survivors] = this.#shops.shuffled() as [Shop, ...Shop[]]
    const visits = this.#visitors.watch()
    victim.process.kill('SIGKILL')
    report(`Process ${victim.pid} was killed, without a chance to say goodbye.`)
    const noticedAfter = await until('the others notice it', () => this.#memberOf(victim) === undefined)
    report(`The others noticed it after ${noticedAfter}. They have copies of its values, and share its keys.`)
    if (survivors.length === 1) return `The last process has no backup until you add one. Meanwhile: ${visits()}.`
    const copiedAfter = await until('each value has a copy again', async () => {
      const members = await this.#mesh.allMemberStats()
      return members.every(({ stats }) => stats.partitionsWithoutBackup === 0)
    })
    return `Each value had a copy again ${copiedAfter} later. Meanwhile: ${visits()}.`
  }

  async #freeze(report: Report): Promise<string> {
    const [frozen] = this.#shops.shuffled() as [Shop]
    const visits = this.#visitors.watch()
    // The shell wakes the process when its own input closes. So the process also wakes up if the demo crashes.
    const shell = spawn('sh', ['-c', `kill -STOP ${frozen.pid}; read _; kill -CONT ${frozen.pid}`], {
      stdio: ['pipe', 'ignore', 'ignore']
    })
    try {
      report(`Process ${frozen.pid} is frozen. Its connections stay open, but nobody answers there.`)
      const suspectedAfter = await until('the others suspect it', () => this.#memberOf(frozen)?.status !== 'alive')
      report(`The others suspected it after ${suspectedAfter}, and read its keys from their backups.`)
      await sleep(FREEZE_MS)
    } finally {
      shell.stdin.end()
    }
    const backAfter = await until('it is a member again', () => this.#memberOf(frozen)?.status === 'alive')
    return `It woke up, and was a full member again ${backAfter} later. Meanwhile: ${visits()}.`
  }

  async #add(): Promise<string> {
    if (this.#shops.running.length >= SHOPS_MAX) return `There are ${SHOPS_MAX} processes already. Kill one first.`
    const visits = this.#visitors.watch()
    const beganMs = performance.now()
    const { pid } = await this.#shops.add()
    const openAfter = secondsSince(beganMs)
    let values = 0
    await until('it reports its metrics', async () => {
      const id = this.#mesh.members.find(member => member.pid === pid)?.id
      const stats = (await this.#mesh.allMemberStats()).find(({ member }) => member === id)?.stats
      values = stats?.records ?? 0
      return stats !== undefined
    })
    return `Process ${pid} was open after ${openAfter}, with ${counted(values, 'value')} from the others and not from the database. Meanwhile: ${visits()}.`
  }

  /** The shop is closed to visitors during the restart, so each database call is for a value that was not restored. */
  async #restartAll(report: Report): Promise<string> {
    const shops = [...this.#shops.running]
    this.#shops.isClosed = true
    try {
      const values = await this.#products.size()
      const beganMs = performance.now()
      for (const shop of shops) shop.process.kill('SIGKILL')
      report(`All processes were killed at once. Their ${counted(values, 'value')} are only on the disk.`)
      if (this.#shops.hasWitness)
        report('The new processes wait 10 s, until the witness shows that the old ones are gone.')
      const callsBefore = await countCalls(this.#databaseUrl)
      await Promise.all(shops.map(() => this.#shops.add()))
      const openAfter = secondsSince(beganMs)
      const calls = (await countCalls(this.#databaseUrl)) - callsBefore
      const back = counted(await this.#products.size(), 'value')
      return `The shop was open again after ${openAfter}, with ${back} from the disk. That took ${counted(calls, 'database call')}.${reasonFor(calls)}`
    } finally {
      this.#shops.isClosed = false
    }
  }

  async #split(report: Report): Promise<string> {
    const visits = this.#visitors.watch()
    const { running } = this.#shops
    const far = running.slice(Math.ceil(running.length / 2))
    const isFar = ({ pid }: Member): boolean => far.some(shop => shop.pid === pid)
    const farPorts = this.#mesh.members.filter(isFar).map(portOf)
    const nearPorts = this.#mesh.members.filter(member => !isFar(member)).map(portOf)
    this.#farSide = far
    for (const shop of running) shop.process.send(far.includes(shop) ? nearPorts : farPorts)
    cutOff(farPorts)
    report(`${counted(far.length, 'process', 'processes')} of ${running.length} cannot reach the others any more.`)
    if (this.#shops.hasWitness) return `${await this.#untilOneSideServes()} Meanwhile: ${visits()}.`
    const after = await until('this side goes on alone', () => !this.#mesh.members.some(isFar))
    report('Without a witness, both sides serve. To compare, start the demo with --with-witness.')
    return `After ${after}, each side went on alone. This dashboard shows one side. Meanwhile: ${visits()}.`
  }

  /** Either side can win a tie. */
  async #untilOneSideServes(): Promise<string> {
    const { running } = this.#shops
    const near = running.filter(shop => !this.#farSide.includes(shop))
    const after = await until('only one side serves', async () => {
      const quorums = await Promise.all(running.map(shop => shop.request<boolean>('/quorum')))
      const hasQuorum = (shop: Shop): boolean | undefined => quorums[running.indexOf(shop)]
      const [winners, losers] = near.every(hasQuorum) ? [near, this.#farSide] : [this.#farSide, near]
      this.#withoutQuorum = losers
      return winners.every(hasQuorum) && !losers.some(hasQuorum)
    })
    const [winner, loser] = this.#withoutQuorum === near ? ['the other', 'This'] : ['this', 'The other']
    return `After ${after}, only ${winner} side had a quorum. ${loser} side reads from the database, and refuses writes.`
  }

  /** Changes a price, and then heals the network. The other side learns the price only after that, or from PostgreSQL. */
  async #heal(report: Report): Promise<string> {
    const { running } = this.#shops
    const writer = running.find(shop => this.#takesWrites(shop))
    if (this.#farSide.length === 0 || writer === undefined) return 'The network is whole. Split it first.'
    const path = `/products/${rareProduct()}`
    // The network heals in any case, also if a busy process does not answer.
    const newCents = await this.#changePriceAt(writer, path, report).catch((error: Error) => {
      report(`No price was changed before: ${error.message}`)
      return undefined
    })
    cutOff([])
    for (const shop of running) shop.process.send([])
    this.#farSide = []
    this.#withoutQuorum = []
    const healedAfter = await until('all are one mesh', () =>
      running.every(shop => this.#memberOf(shop)?.status === 'alive')
    )
    const healed = `The network is whole, and ${healedAfter} later all processes were one mesh again.`
    if (newCents === undefined) return healed
    report(healed)
    const agreedAfter = await this.#untilAllShow(newCents, path)
    return `All ${running.length} processes showed the new price after ${agreedAfter} more.`
  }

  /** Returns the new price. */
  async #changePriceAt(writer: Shop, path: string, report: Report): Promise<number> {
    const newCents = Math.max(...(await this.#pricesCents(path))) + 1
    // The other side has just loaded the old price. The later write wins, so wait out the clock skew between the sides.
    await sleep(CLOCKS_APART_MS)
    await writer.persist(`${path}?priceCents=${newCents}`, { method: 'PUT' })
    const old = (await this.#pricesCents(path)).filter(cents => cents !== newCents).length
    report(
      `A price was changed on one side. ${counted(old, 'process', 'processes')} on the other side still had the old one.`
    )
    return newCents
  }

  /** The price of a product in each process. */
  #pricesCents(path: string): Promise<number[]> {
    return Promise.all(this.#shops.running.map(shop => priceCents(shop, path)))
  }

  /** The reading process mostly has a near copy of a popular product, so the write must invalidate it. */
  async #writeHereReadThere(report: Report): Promise<string> {
    if (this.#shops.running.length < 2) return 'This needs two processes. Add one first.'
    report(`A price is changed in one process and read in another right after that, ${WRITES} times.`)
    let old = 0
    for (let i = 0; i < WRITES; i++) {
      const shops = this.#shops.shuffled()
      const here = shops.find(shop => this.#takesWrites(shop)) as Shop
      const there = shops.find(shop => shop !== here) as Shop
      const path = `/products/${popularProduct()}`
      const oldCents = await priceCents(there, path)
      await here.persist(`${path}?priceCents=${oldCents + 1}`, { method: 'PUT' })
      // A merchant may have changed the price again, so only the old one is wrong.
      if ((await priceCents(there, path)) === oldCents) old++
    }
    const result = `${WRITES} writes, ${old} old reads.`
    if (this.#farSide.length === 0) return result
    if (this.#shops.hasWitness) return `${result} The side without a quorum reads from the database.`
    return `${result} The network is split, so each side misses the writes of the other.`
  }

  /**
   * No process of the shop takes part in the change. Both sides of a split network still learn of it from PostgreSQL.
   */
  async #changeInDatabase(report: Report): Promise<string> {
    if (!(await hasPostgres(this.#databaseUrl))) return WITHOUT_POSTGRES
    const id = rareProduct()
    const path = `/products/${id}`
    const newCents = Math.max(...(await this.#pricesCents(path))) + 1
    const sql = `UPDATE products SET price_cents = ${newCents} WHERE id = '${id}'`
    report(`PostgreSQL runs this, and nobody tells the shop: ${sql}`)
    const beganMs = performance.now()
    await new Client(this.#databaseUrl).query(sql)
    await this.#untilAllShow(newCents, path)
    return `All ${this.#shops.running.length} processes answered with the new price after ${secondsSince(beganMs)}.`
  }

  /** The bug that `verify` is there for. The loader also reads a table whose changes nobody reports. */
  async #forgetInvalidation(report: Report): Promise<string> {
    const id = rareProduct()
    const path = `/products/${id}`
    const newCents = Math.max(...(await this.#pricesCents(path))) + 1
    const mismatchesBefore = await this.#mismatches()
    await ask('the database', `${this.#databaseUrl}/offers/${id}?priceCents=${newCents}`, { method: 'PUT' })
    report(`The price of product ${id} has changed, and nobody has invalidated it. Its readers get the old price.`)
    const foundAfter = await until('the mesh finds the wrong price', async () => {
      await Promise.all(this.#shops.running.map(shop => shop.request(`${path}?readers=${READERS_OF_WRONG_PRICE}`)))
      return [...(await this.#mismatches())].some(([member, count]) => count > (mismatchesBefore.get(member) ?? 0))
    })
    await this.#shops.request(`${path}?priceCents=${newCents}`, { method: 'PUT' })
    return `The mesh found the mismatch after ${foundAfter}, with one query a second. The product is now invalidated.`
  }

  /** The mismatches that each member has found. */
  async #mismatches(): Promise<Map<string, number>> {
    const members = await this.#mesh.allMemberStats()
    return new Map(members.map(({ member, caches }) => [member, caches.products?.comparisons.mismatch ?? 0]))
  }

  #untilAllShow(newCents: number, path: string): Promise<string> {
    return until('all show the new price', async () =>
      (await this.#pricesCents(path)).every(cents => cents === newCents)
    )
  }

  /** Runs the action only if the network is not split and at least `shopsMin` processes are running. */
  async #ifUnsplit(shopsMin: number, action: () => Promise<string>): Promise<string> {
    if (this.#farSide.length > 0) return 'The network is split. Heal it first.'
    if (this.#shops.running.length < shopsMin) return 'Only one process is left. Add one first.'
    return action()
  }

  #inTurns(actions: Readonly<Record<string, Action>>): Readonly<Record<string, Action>> {
    return Object.fromEntries(Object.entries(actions).map(([label, act]) => [label, this.#inTurn(label, act)]))
  }

  /** Runs the actions one at a time. Otherwise one could kill a process to which another is sending requests. */
  #inTurn(label: string, act: Action): Action {
    return report => {
      const before = this.#last
      const work = async (): Promise<string> => {
        if (before !== undefined) {
          report(`“${label}” waits until “${before.label}” has completed.`)
          await before.ended
          report(`“${label}” begins.`)
        }
        return act(report)
      }
      const result = work()
      // The dashboard shows the error of `result`. The next button only waits for the end.
      const turn = { label, ended: result.catch(() => {}) }
      this.#last = turn
      void turn.ended.then(() => {
        if (this.#last === turn) this.#last = undefined
      })
      return result
    }
  }

  #takesWrites(shop: Shop): boolean {
    return !this.#withoutQuorum.includes(shop)
  }

  #memberOf(shop: Shop): Member | undefined {
    return this.#mesh.members.find(({ pid }) => pid === shop.pid)
  }
}

async function priceCents(shop: Shop, path: string): Promise<number> {
  return (await shop.persist<ProductPage>(path)).product.priceCents
}

function reasonFor(calls: number): string {
  return calls <= 1 ? '' : ' A process that gets no answer from the others for 150 ms asks by itself.'
}

function portOf({ addresses: [address = ''] }: Member): number {
  return Number(address.slice(address.lastIndexOf(':') + 1))
}

/** Polls until the condition holds, and retries a check that throws. Returns the elapsed time as text. */
async function until(what: string, isTrue: () => boolean | Promise<boolean>): Promise<string> {
  const beganMs = performance.now()
  let why = 'Is this machine busy?'
  const check = async (): Promise<boolean> => {
    try {
      return await isTrue()
    } catch (error) {
      why = `The last reason: ${(error as Error).message}`
      return false
    }
  }
  while (!(await check())) {
    if (performance.now() - beganMs > WAIT_MS_MAX) {
      const message = `${WAIT_MS_MAX / 1_000} s were not enough until ${what}. Try again later. ${why}`
      throw new MeshError('ERR_MESH_TIMEOUT', message)
    }
    await sleep(POLL_MS)
  }
  return secondsSince(beganMs)
}

function secondsSince(beganMs: number): string {
  const seconds = (performance.now() - beganMs) / 1_000
  return `${seconds.toFixed(seconds < 1 ? 2 : 1)} s`
}
