import { beforeEach, describe, expect, it } from 'vitest'
import { ThrottledLog } from '../../../../lib/base/observe/log.ts'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import type { Logger } from '../../../../lib/base/ports/runtime.ts'
import { real } from '../../../../lib/cluster/rpc/fields.ts'
import { Gossip } from '../../../../lib/cluster/rpc/gossip.ts'
import { ManualClock } from './manual-clock.ts'

let published: { topic: string; message: Uint8Array }[]
let listener: ((message: Uint8Array) => void) | undefined
let stats: Stats
let lines: string[]
let gossip: Gossip<number>

beforeEach(() => {
  published = []
  lines = []
  stats = new Stats()
  const log = { warn: (_: object, line: string) => void lines.push(line) } as unknown as Logger
  const throttledLog = new ThrottledLog({ clock: new ManualClock(), log, stats })
  const pubsub = {
    publish: (topic: string, message: Uint8Array) => void published.push({ topic, message }),
    subscribe: (_: string, onMessage: (message: Uint8Array) => void) => {
      listener = onMessage
      return () => {
        listener = undefined
      }
    }
  }
  gossip = new Gossip('numbers', real, { mesh: 'shop', pubsub, stats, throttledLog })
})

describe('gossip of one kind', () => {
  it('travels under the names of its mesh and its kind, until the subscription ends', () => {
    const heard: number[] = []
    const stop = gossip.listen(told => heard.push(told))
    gossip.publish(7)
    expect(published.map(({ topic }) => topic)).toEqual(['cachemesh/shop/numbers'])
    listener?.(published[0]?.message as Uint8Array)
    expect(heard).toEqual([7])
    stop()
    expect(listener).toBeUndefined()
  })

  it('is counted, logged and dropped if it is malformed', () => {
    const heard: number[] = []
    gossip.listen(told => heard.push(told))
    listener?.(Uint8Array.of(1))
    expect([heard, stats.linksRefusedTotal]).toEqual([[], 1])
    expect(lines).toEqual(['refused a malformed gossip message about numbers'])
  })

  it('is malformed with an extra byte', () => {
    gossip.listen(() => {})
    gossip.publish(7)
    listener?.(Uint8Array.of(...(published[0]?.message ?? []), 0))
    expect(stats.linksRefusedTotal).toBe(1)
  })

  it('is not counted as malformed if a listener throws', () => {
    gossip.listen(() => {
      throw new Error('a bug in a listener')
    })
    gossip.publish(7)
    expect(() => listener?.(published[0]?.message as Uint8Array)).toThrow('a bug in a listener')
    expect([stats.linksRefusedTotal, lines]).toEqual([0, []])
  })
})
