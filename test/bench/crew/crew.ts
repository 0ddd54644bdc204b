/**
 * The members of one mesh with backups, in real processes. They report each call of the origin. If a scenario kills a
 * member or lets it leave, the scenario also replaces it.
 */
import { fork } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { AskedProcess } from '../../e2e/asked.ts'
import { plainEnv } from '../../e2e/processes.ts'
import type { Host } from '../../support/hosts.ts'
import type { Calls } from '../load.ts'
import type { CrewCommands, CrewPlan, Found, MemberState, OriginCalls } from './member.ts'

const POLL_MS = 100
const IN_SYNC_MS_MAX = 25_000
const PROGRAM = join(import.meta.dirname, 'member.js')

export type CrewMember = AskedProcess<CrewCommands>

export interface OriginCall {
  readonly key: string
  readonly pid: number
}

export class Crew {
  readonly dir = mkdtempSync(join(tmpdir(), 'cachemesh-crew-'))
  readonly plan: CrewPlan
  /** The data members, oldest first. */
  members: CrewMember[] = []
  /** All calls of the origin, in their order. */
  readonly originCalls: OriginCall[] = []
  readonly #started = new Set<CrewMember>()

  private constructor(plan: Omit<CrewPlan, 'dir'>) {
    this.plan = { ...plan, dir: this.dir }
    // A stalled process does not notice that its parent has exited, so it must be killed.
    process.once('exit', this.#cleanUp)
  }

  /** Starts `count` members, which form an empty mesh. With `hosts`, each of them runs on its own host. */
  static async open(count: number, plan: Omit<CrewPlan, 'dir'>, hosts: readonly Host[] = []): Promise<Crew> {
    const crew = new Crew(plan)
    try {
      crew.members = Array.from({ length: count }, (_, i) => crew.start(hosts[i]))
      await Promise.all(crew.members.map((member, i) => member.ask('create', { ...crew.plan, ...listenOn(hosts[i]) })))
      await Promise.all(crew.members.map(member => member.ask('ready', count)))
      await crew.untilInSync()
      return crew
    } catch (error) {
      await crew.end()
      throw error
    }
  }

  /** Starts a process that has no mesh yet. */
  start(host?: Host): CrewMember {
    const child = fork(PROGRAM, {
      ...(host ? { execPath: host.enter[0], execArgv: [...host.enter.slice(1), process.execPath] } : { execArgv: [] }),
      env: plainEnv(this.dir),
      serialization: 'advanced',
      stdio: ['ignore', 'ignore', 'pipe', 'ipc']
    })
    const member: CrewMember = new AskedProcess(child, message => {
      if (!('originCalls' in message)) return
      for (const key of (message as OriginCalls).originCalls) this.originCalls.push({ key, pid: member.pid })
    })
    this.#started.add(member)
    return member
  }

  /** Adds a member. When this resolves, it has joined the mesh, but may still be syncing. */
  async add(more: Partial<CrewPlan> = {}): Promise<CrewMember> {
    const member = this.start()
    await member.ask('create', { ...this.plan, ...more })
    this.members.push(member)
    return member
  }

  /** Kills a member if it still runs, and removes it from the crew. */
  async remove(member: CrewMember): Promise<void> {
    this.members = this.members.filter(each => each !== member)
    await member.kill()
    this.#started.delete(member)
  }

  states(): Promise<MemberState[]> {
    return Promise.all(this.members.map(member => member.ask('state')))
  }

  /**
   * Waits until all views have the same members, each has its partitions, none is syncing, and no value lacks a
   * backup. Returns the time that this took.
   */
  async untilInSync(): Promise<number> {
    const count = this.members.length
    const beganMs = performance.now()
    await Promise.all(this.members.map(member => member.ask('ready', 1, 1)))
    await this.#until(
      'the mesh is in sync',
      states => isOneView(states, count) && states.every(each => each.syncing === 0 && each.withoutBackup === 0)
    )
    return performance.now() - beganMs
  }

  async waitForMembers(count: number): Promise<number> {
    return this.#until(`${count} members in every view`, states => isOneView(states, count))
  }

  /** Stores the keys. The members take turns: one loads its share of the keys, the next one writes its share. */
  async fill(keys: readonly string[]): Promise<void> {
    const shares = this.#shares(keys)
    await Promise.all(
      this.members.map((member, i) => member.ask('fill', shares[i] as string[], i % 2 === 0 ? 'load' : 'set'))
    )
    await this.untilInSync()
    this.originCalls.length = 0
  }

  /** Reads each key once. Each member reads its share of the keys. */
  async find(keys: readonly string[]): Promise<Found> {
    const shares = this.#shares(keys)
    const found = await Promise.all(this.members.map((member, i) => member.ask('find', shares[i] as string[])))
    return {
      read: keys.length,
      wrong: found.flatMap(each => each.wrong),
      failed: found.flatMap(each => each.failed)
    }
  }

  stopReading(members = this.members): Promise<Calls[]> {
    return Promise.all(members.map(member => member.ask('stopReading')))
  }

  /** The state and the last warnings of each member, for error messages. */
  async report(): Promise<string> {
    const reports = this.members.map(async (member, i) => {
      const [state, warnings] = await Promise.all([member.ask('state'), member.ask('warnings')])
      return `member ${i} (${member.pid}): ${JSON.stringify(state)}\n  ${warnings.slice(-10).join('\n  ')}`
    })
    return (await Promise.all(reports)).join('\n')
  }

  async end(): Promise<void> {
    await Promise.all([...this.#started].map(member => member.kill()))
    process.off('exit', this.#cleanUp)
    this.#cleanUp()
  }

  readonly #cleanUp = (): void => {
    for (const member of this.#started) void member.kill()
    this.#started.clear()
    rmSync(this.dir, { recursive: true, force: true })
  }

  #shares(keys: readonly string[]): string[][] {
    const count = this.members.length
    return this.members.map((_, i) => keys.filter((_key, k) => k % count === i))
  }

  async #until(what: string, holds: (states: readonly MemberState[]) => boolean): Promise<number> {
    const beganMs = performance.now()
    while (performance.now() - beganMs < IN_SYNC_MS_MAX) {
      if (holds(await this.states())) return performance.now() - beganMs
      await sleep(POLL_MS)
    }
    throw new Error(`did not happen within ${IN_SYNC_MS_MAX} ms: ${what}\n${await this.report()}`)
  }
}

function listenOn(host: Host | undefined): Partial<CrewPlan> {
  return host === undefined ? {} : { listen: `${host.address}:0` }
}

function isOneView(states: readonly MemberState[], count: number): boolean {
  const [first] = states
  return first?.members.length === count && states.every(each => isDeepStrictEqual(each.members, first.members))
}

export function keysOf(count: number): string[] {
  return Array.from({ length: count }, (_, i) => `thing ${i}`)
}
