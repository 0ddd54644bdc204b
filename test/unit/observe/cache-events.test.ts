import { beforeEach, describe, expect, it } from 'vitest'
import { CacheEventBus, PENDING_EVENTS_MAX } from '../../../lib/observe/cache-events.ts'
import { Stats } from '../../../lib/observe/stats.ts'
import { ManualClock } from '../rpc/manual-clock.ts'

let clock: ManualClock
let stats: Stats
let detached: number
let cacheEvents: CacheEventBus
let received: unknown[]

beforeEach(() => {
  clock = new ManualClock()
  stats = new Stats()
  detached = 0
  const detach = <T>(fn: () => T): T => {
    detached++
    return fn()
  }
  cacheEvents = new CacheEventBus({ clock, stats, detach })
  received = []
})

const evict = (key: string): void => cacheEvents.tell('evict', 'n', { key, reason: 'size' })

describe('events of keys', () => {
  it('reach all their listeners after the turn, in order and outside any async context', () => {
    cacheEvents.listen('evict', (namespace, { key }) => received.push(`${namespace} ${key}`))
    cacheEvents.listen('evict', (_, { reason }) => received.push(reason))
    cacheEvents.listen('fill', () => received.push('not this'))
    evict('a')
    evict('b')
    expect([received, detached]).toEqual([[], 0])
    clock.endTurn()
    expect([received, detached]).toEqual([['n a', 'size', 'n b', 'size'], 1])
    evict('c')
    clock.endTurn()
    expect(received.slice(4)).toEqual(['n c', 'size'])
  })

  it('do not reach a listener that is added while they are delivered', () => {
    cacheEvents.listen('evict', () => cacheEvents.listen('evict', (_, { key }) => received.push(key)))
    evict('a')
    evict('b')
    clock.endTurn()
    expect(received).toEqual(['b'])
  })

  it('are prepared only while an event has a listener', () => {
    expect(cacheEvents.isHeard).toEqual({ fill: false, invalidate: false, evict: false, hot: false, loadError: false })
    evict('before')
    const [one, other] = [
      cacheEvents.listen('evict', () => received.push(1)),
      cacheEvents.listen('evict', () => received.push(2))
    ]
    expect(cacheEvents.isHeard).toEqual({ fill: false, invalidate: false, evict: true, hot: false, loadError: false })
    one()
    one()
    expect(cacheEvents.isHeard.evict).toBe(true)
    clock.endTurn()
    expect(received).toEqual([])
    evict('a')
    other()
    expect(cacheEvents.isHeard.evict).toBe(false)
    clock.endTurn()
    expect(received).toEqual([])
  })

  it('are bounded for one turn, and further ones are counted', () => {
    cacheEvents.listen('evict', (_, { key }) => received.push(key))
    for (let i = 0; i < PENDING_EVENTS_MAX + 7; i++) evict(`${i}`)
    clock.endTurn()
    expect([received.length, stats.cacheEventsDroppedTotal]).toEqual([PENDING_EVENTS_MAX, 7])
    evict('later')
    clock.endTurn()
    expect(received.at(-1)).toBe('later')
  })

  it('that a listener causes are delivered in the next turn', () => {
    cacheEvents.listen('evict', (_, { key }) => {
      received.push(key)
      if (key === 'a') evict('b')
    })
    evict('a')
    clock.endTurn()
    expect(received).toEqual(['a'])
    clock.endTurn()
    expect(received).toEqual(['a', 'b'])
  })
})
