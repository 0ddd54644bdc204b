/**
 * One of three members is blocked, frozen or without power, or the path between two of them breaks. Meanwhile the
 * healthy members read missing keys. The origin needs 5 ms for each of them.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { Hosts } from '../../support/hosts.ts'
import { failuresOf, type Latency, latencyOf } from '../latency.ts'
import { type Failure, machineMs } from '../load.ts'
import { Crew, keysOf } from './crew.ts'

const PLAN = { name: 'troubles', backups: 1, valueBytes: 100 } as const
const SECRET = 'c2VjcmV0IG9mIHRoZSB0cm91YmxlcywgYWxzbyBub3QgcmFuZG9t'

interface Kind {
  readonly lastsMs: number
  /** The number of members that read meanwhile. They are the first ones. */
  readonly healthy: number
  readonly begin: (crew: Crew, hosts: Hosts | undefined) => unknown
  readonly needsHosts?: true
}

const KINDS = {
  blocked: { lastsMs: 3_000, healthy: 2, begin: crew => crew.members[2]?.ask('block', 3_000) },
  frozen: { lastsMs: 6_000, healthy: 2, begin: crew => crew.members[2]?.pause() },
  power: { lastsMs: 6_000, healthy: 2, begin: (_, hosts) => hosts?.unplug(2), needsHosts: true },
  path: { lastsMs: 6_000, healthy: 3, begin: (_, hosts) => hosts?.breakPath(0, 1), needsHosts: true }
} as const satisfies Record<string, Kind>

export type Trouble = keyof typeof KINDS
export const TROUBLES = Object.keys(KINDS) as readonly Trouble[]

export interface ColdReads {
  readonly atRest: Latency
  readonly during: Latency
  readonly failures: readonly Failure[]
}

/** The reason why this machine cannot cause this trouble, or undefined. */
export function whyNot(trouble: Trouble): string | undefined {
  return 'needsHosts' in KINDS[trouble] ? Hosts.whyNot() : undefined
}

/** Spreads `reads` over the duration of the trouble. Reads at the same rate begin `restMs` before it. */
export async function coldReads(trouble: Trouble, reads: number, restMs = 0): Promise<ColdReads> {
  const { lastsMs, healthy, begin, needsHosts }: Kind = KINDS[trouble]
  const hosts = needsHosts ? new Hosts(3) : undefined
  try {
    const crew = await Crew.open(3, hosts === undefined ? PLAN : { ...PLAN, secret: SECRET }, hosts?.all)
    try {
      await crew.fill(keysOf(reads))
      const readers = crew.members.slice(0, healthy)
      const perSecond = (reads * 1_000) / lastsMs / healthy
      await Promise.all(readers.map(reader => reader.ask('startReadingCold', perSecond)))
      await sleep(restMs)
      const beganMs = machineMs()
      await Promise.all([begin(crew, hosts), sleep(lastsMs)])
      const calls = await crew.stopReading(readers)
      return {
        atRest: latencyOf(calls, 0, beganMs),
        during: latencyOf(calls, beganMs),
        failures: failuresOf(calls)
      }
    } finally {
      await crew.end()
    }
  } finally {
    hosts?.end()
  }
}
