/**
 * Node, Bun and Deno form one mesh, each on a host of its own, so that every link is TLS over TCP.
 *
 * @module-tag long
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, describe, expect, it } from 'vitest'
import { type Host, Hosts } from '../../support/hosts.ts'
import { until } from '../processes.ts'
import type { MemberCalls } from './member.ts'
import { NODE, OTHER_RUNTIMES, type Runtime, RuntimeProcess } from './runtime-process.ts'

const RUNTIMES = [NODE, ...OTHER_RUNTIMES]
const SECRET = 'a secret of at least thirty-two bytes'
const KEYS = 40
/** More than the window of a stream, so that it needs credit. */
const LARGE_BYTES = 600_000

interface Member {
  readonly process: RuntimeProcess<MemberCalls>
  readonly runtime: Runtime
  readonly host: number
}

/** Writes through one member after the other. After each write, all members must read that value. */
class Traffic {
  readonly problems: string[] = []
  writes = 0
  readonly #serving: readonly Member[]
  readonly #latest = new Map<string, number>()
  #round: Promise<void> = Promise.resolve()
  #isOver = false

  constructor(serving: readonly Member[]) {
    this.#serving = serving
  }

  /** Runs the traffic during `action`, and for two rounds over all keys after it. Then reads every key once more. */
  async during(action: () => Promise<unknown>): Promise<void> {
    this.#isOver = false
    const running = this.#run()
    await action()
    const wanted = this.writes + 2 * KEYS
    await until('more writes have resolved', () => this.writes >= wanted || this.problems.length > 0)
    this.#isOver = true
    await running
    for (const key of this.#latest.keys()) await this.#readEverywhere(key)
  }

  /** Resolves when no call is in flight at a member that has stopped serving. */
  drained(): Promise<void> {
    return this.#round
  }

  async #run(): Promise<void> {
    while (!this.#isOver) {
      this.#round = this.#writeAndRead().catch(error => void this.problems.push(`${error}`))
      await this.#round
      await sleep(5)
    }
  }

  async #writeAndRead(): Promise<void> {
    const n = this.writes + 1
    const key = `cart ${n % KEYS}`
    const writer = this.#serving[n % this.#serving.length] as Member
    await writer.process.call('set', key, n, n % 25 === 0 ? LARGE_BYTES : 500)
    this.writes = n
    this.#latest.set(key, n)
    await this.#readEverywhere(key)
  }

  async #readEverywhere(key: string): Promise<void> {
    const read = async ({ process, runtime }: Member): Promise<void> => {
      const [n] = await Promise.all([process.call('get', key), process.call('row', key)])
      if (n !== this.#latest.get(key)) this.problems.push(`${runtime.name} read ${n} of ${key}`)
    }
    await Promise.all(this.#serving.map(read))
  }
}

// The tests follow each other, like the events of a day.
describe.skipIf(OTHER_RUNTIMES.length < 2 || Hosts.whyNot())('a mesh of Node, Bun and Deno', () => {
  const serving: Member[] = []
  const started: Member[] = []
  const traffic = new Traffic(serving)
  let hosts: Hosts

  afterAll(async () => {
    await Promise.all(started.map(({ process }) => process.kill()))
    hosts.end()
  })

  async function start(runtime: Runtime, secret = SECRET): Promise<Member> {
    const host = started.length
    const { enter, address } = hosts.all[host] as Host
    const member: Member = { process: new RuntimeProcess([...enter, ...runtime.command], 'member.js'), runtime, host }
    started.push(member)
    const seeds = [...serving, member].map(each => `${hosts.all[each.host]?.address}:7700`)
    await member.process.call('create', { name: 'shop', listen: '0.0.0.0:7700', host: address, secret }, seeds)
    return member
  }

  async function join(runtime: Runtime): Promise<void> {
    const member = await start(runtime)
    await member.process.call('ready', serving.length + 1)
    serving.push(member)
  }

  async function stop(member: Member, signal: NodeJS.Signals): Promise<unknown> {
    serving.splice(serving.indexOf(member), 1)
    await traffic.drained()
    return await member.process.kill(signal)
  }

  async function allSay(holds: (member: RuntimeProcess<MemberCalls>) => Promise<boolean>): Promise<boolean> {
    return (await Promise.all(serving.map(({ process }) => holds(process)))).every(Boolean)
  }

  const settled = () =>
    until('each value has its backup', () =>
      allSay(async member => (await member.call('members')) === serving.length && member.call('isSafeToStop'))
    )

  it('forms', async () => {
    hosts = new Hosts(13)
    for (const runtime of RUNTIMES) await join(runtime)
    await traffic.during(settled)
    expect(traffic.problems).toEqual([])
  })

  it('passes a rolling deploy', async () => {
    await traffic.during(async () => {
      for (const old of [...serving]) {
        await join(old.runtime)
        expect(await stop(old, 'SIGTERM'), old.runtime.name).toBe('SIGTERM')
      }
    })
    expect(traffic.problems).toEqual([])
  })

  it.each(RUNTIMES)('passes the crash of $name', async runtime => {
    await traffic.during(async () => {
      await settled()
      await stop(serving.find(member => member.runtime === runtime) as Member, 'SIGKILL')
      await settled()
      await join(runtime)
    })
    expect(traffic.problems).toEqual([])
  })

  it('relays the link between Bun and Deno through Node', async () => {
    const [, bun, deno] = serving as [Member, Member, Member]
    await stop(deno, 'SIGTERM')
    hosts.breakPath(bun.host, started.length)
    await traffic.during(() => join(deno.runtime))
    expect(await Promise.all(serving.map(({ process }) => process.call('relayedLinks')))).toEqual([0, 1, 1])
    expect(traffic.problems).toEqual([])
  })

  it.each(RUNTIMES)('warns both sides of a wrong secret in $name', async runtime => {
    const stranger = await start(runtime, 'another secret of thirty-two bytes')
    const address = hosts.all[stranger.host]?.address as string
    await until('the stranger warns', () => /CACHEMESH_ALONE.*another secret/.test(stranger.process.log))
    await until('a member warns', () => serving.some(({ process }) => process.log.includes('CACHEMESH_AUTH_FAILED')))
    expect(await stranger.process.call('members'), address).toBe(1)
    await stranger.process.kill()
  })
})
