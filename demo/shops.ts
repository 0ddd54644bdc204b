/** The processes of the shop, and the load balancer in front of them. */
import type { ChildProcess } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { ask, type Question } from './ask.ts'
import { type Started, start } from './processes.ts'

export const SHOPS_MAX = 9
/** The load balancer's timeout for one attempt, after which it tries another process. */
const BALANCER_MS_MAX = 2_000
const TRIES_MAX = 10
const REST_MS = 5_000
const RETRY_MS = 100
const PERSIST_MS_MAX = 15_000

export class Shop {
  readonly process: ChildProcess
  readonly pid: number
  readonly #url: string
  #restsUntilMs = 0

  constructor({ child, url }: Started) {
    this.process = child
    this.pid = child.pid as number
    this.#url = url
  }

  /** True for `REST_MS` after a failed request. The load balancer prefers other processes meanwhile. */
  get isResting(): boolean {
    return performance.now() < this.#restsUntilMs
  }

  async request<Answer>(path: string, question: Question = {}): Promise<Answer> {
    try {
      return await ask<Answer>(`process ${this.pid}`, this.#url + path, question)
    } catch (error) {
      this.#restsUntilMs = performance.now() + REST_MS
      throw error
    }
  }

  /** Retries the request at this process. While the mesh changes, a process may reject writes for a moment. */
  async persist<Answer>(path: string, question?: Question): Promise<Answer> {
    const untilMs = performance.now() + PERSIST_MS_MAX
    for (;;) {
      try {
        return await this.request<Answer>(path, question)
      } catch (error) {
        if (performance.now() >= untilMs) throw error
        await sleep(RETRY_MS)
      }
    }
  }
}

export class Shops {
  readonly running: Shop[] = []
  /** While true, the visitors send no requests. */
  isClosed = false
  readonly hasWitness: boolean
  readonly #args: readonly string[]

  /** Each process gets the name of the mesh, the folder for its files, and the addresses of database and witness. */
  constructor(meshName: string, databaseUrl: string, folder: string, witnessUrl: string | undefined) {
    this.hasWitness = witnessUrl !== undefined
    this.#args = [meshName, databaseUrl, folder, ...(witnessUrl === undefined ? [] : [witnessUrl])]
  }

  /** Starts one more process. Resolves when it is a member of the mesh and serves pages. */
  async add(): Promise<Shop> {
    const shop = new Shop(await start('shop.js', this.#args))
    this.running.push(shop)
    shop.process.once('exit', () => this.running.splice(this.running.indexOf(shop), 1))
    return shop
  }

  /** Returns all processes, rotated to start at a random one. */
  shuffled(): Shop[] {
    const first = Math.floor(Math.random() * this.running.length)
    return [...this.running.slice(first), ...this.running.slice(0, first)]
  }

  /** Sends a request to one process, and retries at another if it fails, as a load balancer would. */
  async request<Answer>(path: string, question: Question = {}): Promise<Answer> {
    for (let tries = 1; ; tries++) {
      const shops = this.shuffled()
      const shop = shops.find(shop => !shop.isResting) ?? shops[0]
      if (shop === undefined) throw new Error('No process of the shop is running. Add one.')
      try {
        return await shop.request<Answer>(path, { ...question, timeoutMs: BALANCER_MS_MAX })
      } catch (error) {
        if (tries === TRIES_MAX) throw error
      }
    }
  }
}
