/**
 * Simulated hosts that can lose power, or the path to another host. Then packets disappear, as between real hosts. On
 * loopback they do not: the kernel closes the connections of a killed process.
 *
 * Each host is a network namespace with a cable to a switch, which is a namespace too. So other networks are not
 * affected. This needs Linux, root and `ip` from Debian's package iproute2.
 */
import { execFileSync } from 'node:child_process'

export interface Host {
  readonly address: string
  /** The words before a command that run it on this host. */
  readonly enter: readonly [string, ...string[]]
}

/** No host has this address, so packets to it reach nobody. */
const NO_MAC = '02:00:00:00:00:00'
let hostSets = 0

export class Hosts {
  readonly all: readonly Host[]
  readonly #prefix = `cachemesh-${process.pid}-${++hostSets}`
  readonly #switch = `${this.#prefix}-switch`

  constructor(count: number) {
    process.once('exit', this.end)
    const numbers = Array.from({ length: count }, (_, i) => i)
    this.all = numbers.map(i => ({
      address: addressOf(i),
      enter: ['ip', 'netns', 'exec', this.#host(i)]
    }))
    try {
      ip('netns', 'add', this.#switch)
      ip('-n', this.#switch, 'link', 'add', 'bridge', 'type', 'bridge')
      ip('-n', this.#switch, 'link', 'set', 'bridge', 'up')
      for (const i of numbers) this.#plugIn(i)
    } catch (error) {
      this.end()
      throw error
    }
  }

  /** The reason why this machine cannot have such hosts, or undefined. */
  static whyNot(): string | undefined {
    try {
      new Hosts(1).end()
      return undefined
    } catch (error) {
      return `network namespaces need Linux, root and iproute2: ${(error as Error).message.trim()}`
    }
  }

  /** Cuts this host off from all others. */
  unplug(host: number): void {
    ip('-n', this.#switch, 'link', 'set', `port${host}`, 'down')
  }

  /** Breaks the path between two hosts. All other hosts still reach both. */
  breakPath(first: number, second: number): void {
    for (const [from, to] of [
      [first, second],
      [second, first]
    ] as const)
      ip('-n', this.#host(from), 'neigh', 'replace', addressOf(to), 'lladdr', NO_MAC, 'dev', 'eth0', 'nud', 'permanent')
  }

  readonly end = (): void => {
    process.off('exit', this.end)
    const namespaces = ip('netns', 'list').match(new RegExp(`^${this.#prefix}-\\w+`, 'gm')) ?? []
    for (const name of namespaces) ip('netns', 'delete', name)
  }

  #host(i: number): string {
    return `${this.#prefix}-${i}`
  }

  #plugIn(i: number): void {
    const host = this.#host(i)
    const port = `port${i}`
    ip('netns', 'add', host)
    ip('-n', this.#switch, 'link', 'add', port, 'type', 'veth', 'peer', 'name', 'eth0', 'netns', host)
    ip('-n', this.#switch, 'link', 'set', port, 'master', 'bridge', 'up')
    ip('-n', host, 'address', 'add', `${addressOf(i)}/24`, 'dev', 'eth0')
    for (const device of ['lo', 'eth0']) ip('-n', host, 'link', 'set', device, 'up')
  }
}

function addressOf(i: number): string {
  return `10.77.0.${i + 1}`
}

function ip(...args: readonly string[]): string {
  return execFileSync('ip', args, { encoding: 'utf8', stdio: ['ignore', 'pipe', 'pipe'] })
}
