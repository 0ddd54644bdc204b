import { beforeEach, describe, expect, it } from 'vitest'
import { CacheEventBus, type CacheEventMap, PENDING_EVENTS_MAX } from '../../../../lib/base/observe/cache-events.ts'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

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

const listen = <E extends keyof CacheEventMap>(event: E, notify: (what: CacheEventMap[E]) => void) =>
  cacheEvents.listen(event, { wants: namespace => namespace === 'n', notify })
const evict = (key: string): void => cacheEvents.emit('evict', 'n', { key, reason: 'size' })

describe('events of keys', () => {
  it('reach all their listeners after the turn, in order and outside any async context', () => {
    listen('evict', ({ key }) => received.push(key))
    listen('evict', ({ reason }) => received.push(reason))
    listen('load', () => received.push('not this'))
    evict('a')
    evict('b')
    expect([received, detached]).toEqual([[], 0])
    clock.endTurn()
    expect([received, detached]).toEqual([['a', 'size', 'b', 'size'], 1])
    evict('c')
    clock.endTurn()
    expect(received.slice(4)).toEqual(['c', 'size'])
  })

  it('do not reach a listener that is added while they are delivered', () => {
    listen('evict', () => listen('evict', ({ key }) => received.push(key)))
    evict('a')
    evict('b')
    clock.endTurn()
    expect(received).toEqual(['b'])
  })

  it('are prepared only while an event has a listener', () => {
    expect(cacheEvents.hasSubscribers).toEqual({
      load: false,
      invalidate: false,
      evict: false,
      hot: false,
      loadError: false,
      mismatch: false
    })
    evict('before')
    const one = listen('evict', () => received.push(1))
    const other = listen('evict', () => received.push(2))
    expect(cacheEvents.hasSubscribers).toEqual({
      load: false,
      invalidate: false,
      evict: true,
      hot: false,
      loadError: false,
      mismatch: false
    })
    one()
    one()
    expect(cacheEvents.hasSubscribers.evict).toBe(true)
    clock.endTurn()
    expect(received).toEqual([])
    evict('a')
    other()
    expect(cacheEvents.hasSubscribers.evict).toBe(false)
    clock.endTurn()
    expect(received).toEqual([])
  })

  it('are bounded for one turn, and further ones are counted', () => {
    listen('evict', ({ key }) => received.push(key))
    for (let i = 0; i < PENDING_EVENTS_MAX + 7; i++) evict(`${i}`)
    clock.endTurn()
    expect([received.length, stats.cacheEventsDroppedTotal]).toEqual([PENDING_EVENTS_MAX, 7])
    evict('later')
    clock.endTurn()
    expect(received.at(-1)).toBe('later')
  })

  it('take no capacity if nobody listens to their cache', () => {
    listen('evict', ({ key }) => received.push(key))
    for (let i = 0; i < PENDING_EVENTS_MAX; i++) cacheEvents.emit('evict', 'other', { key: `${i}`, reason: 'size' })
    evict('a')
    clock.endTurn()
    expect(received).toEqual(['a'])
  })

  it('that a listener causes are delivered in the next turn', () => {
    listen('evict', ({ key }) => {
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
