/**
 * The way of a call through the code, as `lib/README.md` shows it. While the simulator plays the call, each public method
 * of a module tells that it runs.
 */
import { readdirSync } from 'node:fs'
import { join, resolve } from 'node:path'
import type { Cluster } from '../../lib/testing.ts'
import { plant } from '../plant.ts'

const LIB = resolve(import.meta.dirname, '../../lib')

/** Files that nearly every method asks something, or that only carry bytes. They would hide the story. */
const HIDDEN =
  /^([^/]+|(base|ports|sim|observe|codec|adapters|placement|integrations)\/.*|topology\/(topology|cache-definition)|rpc\/(deadlines|frame|fields|outbox|gossip)|store\/(?!store$).*|partition\/(tombstone-news|rate-limiter))$/
/** The steps of a message that tell something. The others are the same for each one. */
const SHOWN_OF_RPC = /^rpc\/(client (begin|reply)|server request|links on(Up|Down|Frame))$/
/** A question changes nothing. */
const QUESTION = /^(is|has|may|can)[A-Z]/
/** These run by the clock, whatever happens. */
const TIMED = / (tick|ranLate|endWindow)$/
const CALL_DEPTH_MAX = 6
const EVENT_DEPTH_MAX = 1
/** Here a frame of another member arrives. */
const ARRIVAL = 'rpc/links onFrame'

interface Step {
  readonly depth: number
  /** For example `client/read read`. */
  readonly what: string
}

export class Ways {
  #steps: Step[] = []
  #depth = 0
  #isRecording = false
  #routine: ReadonlySet<string> = new Set()

  /** All methods of the code tell from now on, until the test ends. */
  static async open(): Promise<Ways> {
    const ways = new Ways()
    const files = readdirSync(LIB, { recursive: true, encoding: 'utf8' }).filter(file => file.endsWith('.ts'))
    for (const file of files) {
      const name = file.slice(0, -'.ts'.length)
      if (!HIDDEN.test(name)) ways.#listen(name, await import(join(LIB, file)))
    }
    return ways
  }

  #listen(file: string, module: Readonly<Record<string, unknown>>): void {
    const classes = Object.values(module).filter(value => /^class\b/.test(String(value))) as { prototype: object }[]
    for (const { prototype } of classes)
      for (const [method, { value }] of Object.entries(Object.getOwnPropertyDescriptors(prototype))) {
        const what = `${file} ${method}`
        if (method === 'constructor' || typeof value !== 'function' || QUESTION.test(method)) continue
        if (file.startsWith('rpc/') && !SHOWN_OF_RPC.test(what)) continue
        const ways = this
        plant(prototype as Record<string, unknown>, method, function (this: unknown, ...args: unknown[]): unknown {
          return ways.#run(what, () => value.apply(this, args))
        })
      }
  }

  #run<T>(what: string, call: () => T): T {
    if (!this.#isRecording) return call()
    this.#steps.push({ depth: this.#depth++, what })
    try {
      return call()
    } finally {
      this.#depth--
    }
  }

  /** Watches an idle mesh. From then on, the ways leave out its routine: ticks, pings and their answers. */
  async learnRoutine(t: Cluster): Promise<void> {
    this.#routine = new Set((await this.#during(() => t.run('5s'))).map(({ what }) => what))
  }

  async #during(work: () => Promise<unknown>): Promise<readonly Step[]> {
    this.#steps = []
    this.#isRecording = true
    await work()
    this.#isRecording = false
    return treesOf(this.#steps).flatMap(tree => (tree.every(({ what }) => this.#isRoutine(what)) ? [] : tree))
  }

  #isRoutine(what: string): boolean {
    return this.#routine.has(what) || TIMED.test(what)
  }

  /** The way of one call. Each frame that arrives begins the part of another member, and `members` names them. */
  async ofCall(members: readonly string[], work: () => Promise<unknown>): Promise<string[]> {
    const parts: Step[][] = [[]]
    for (const step of await this.#during(work))
      if (step.what === ARRIVAL) parts.push([])
      // The frame itself is above everything that it causes.
      else parts.at(-1)?.push(parts.length > 1 ? { ...step, depth: Math.max(0, step.depth - 1) } : step)
    if (parts.length !== members.length) throw new Error(`Expected ${members.length} parts, got ${parts.length}.`)
    return parts.flatMap((part, i) => [`${members[i]}`, ...linesOf(part, CALL_DEPTH_MAX).map(line => `  ${line}`)])
  }

  /** The methods that begin to run after an event, without what runs in any five seconds. */
  async ofEvent(t: Cluster, event: () => void): Promise<string[]> {
    const known = new Set<string>()
    const steps = await this.#during(async () => {
      event()
      await t.run('5s')
    })
    const isNew = ({ depth, what }: Step) =>
      depth <= EVENT_DEPTH_MAX && !this.#isRoutine(what) && !known.has(what) && known.add(what)
    let caller: string | undefined
    return treesOf(steps).flatMap(tree => {
      const [root] = tree as [Step]
      const news = tree.filter(isNew)
      if (news.length === 0) return []
      const lines = news.filter(step => step !== root).map(({ what }) => `  ${what}`)
      if (root.what !== caller) lines.unshift(root.what)
      caller = root.what
      return lines
    })
  }
}

/** Each outermost call, with all that it has called. */
function treesOf(steps: readonly Step[]): Step[][] {
  const trees: Step[][] = []
  for (const step of steps)
    if (step.depth === 0) trees.push([step])
    else trees.at(-1)?.push(step)
  return trees
}

/** Each method once below its caller, where it ran first. */
function linesOf(steps: readonly Step[], depthMax: number): string[] {
  const lines = new Map<string, string>()
  const path: string[] = []
  for (const { depth, what } of steps) {
    path.length = depth
    path[depth] = what
    if (depth <= depthMax && !lines.has(path.join())) lines.set(path.join(), `${'  '.repeat(depth)}${what}`)
  }
  return [...lines.values()]
}
