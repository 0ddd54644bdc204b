import { beforeEach, describe, expect, it } from 'vitest'
import { type CacheOptions, cacheDefinition } from '../../../../lib/api/cache-options.ts'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { type GatedCall, OriginGates } from '../../../../lib/cache/origin-limit/gate.ts'
import type { PermitAnswer } from '../../../../lib/cache/origin-limit/permits.ts'
import type { CacheDefinition } from '../../../../lib/cluster/topology/cache-definition.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

let clock: ManualClock
let stats: Stats
let gates: OriginGates
let definition: CacheDefinition
let events: string[]
let isCoordinatorHealthy: boolean
let freeCalls: number
/** Questions for a permit that the coordinator has not answered yet. */
let permitRequests: { readonly answer: (answer: PermitAnswer) => void; readonly silent: () => void }[]

function declare(options: Partial<CacheOptions<never, never>> = {}): void {
  definition = cacheDefinition('c', { ttl: '1h', loadConcurrency: 2, ...options })
}

beforeEach(() => {
  clock = new ManualClock()
  stats = new Stats()
  events = []
  isCoordinatorHealthy = true
  freeCalls = 0
  permitRequests = []
  declare()
  const permits = {
    isCoordinatorHealthy: () => isCoordinatorHealthy,
    freeCalls: () => freeCalls,
    evenShare: () => 1,
    request: (_: CacheDefinition, answer: (answer: PermitAnswer) => void, silent: () => void) => {
      permitRequests.push({ answer, silent })
    }
  }
  gates = new OriginGates({ clock, stats, permits })
})

interface Entered extends GatedCall {
  end(outcome: 'ok' | 'failed'): Promise<void>
}

function call(name: string, urgency: 'user' | 'refresh' = 'user'): Entered {
  let end: (outcome: 'ok' | 'failed') => void = () => {}
  const outcome = new Promise<'ok' | 'failed'>(resolve => {
    end = resolve
  })
  const gated = gates.call(definition, urgency, {
    begin: () => {
      events.push(name)
      return { outcome, abort: () => events.push(`${name} aborted`) }
    },
    refuse: (why, retryAfterMs) => events.push(`${name} ${why} ${retryAfterMs}`)
  })
  const ended = (outcome: 'ok' | 'failed'): Promise<void> => {
    end(outcome)
    return settled()
  }
  return { ...gated, end: ended }
}

/** Calls begin and end some promise jobs later. */
async function settled(): Promise<void> {
  for (let i = 0; i < 5; i++) await Promise.resolve()
}

function answer(reply: PermitAnswer = { end: outcome => events.push(`permit ${outcome}`) }): Promise<void> {
  permitRequests.shift()?.answer(reply)
  return settled()
}

describe('a gate', () => {
  it('starts some calls at once, and asks for permits for the others', async () => {
    freeCalls = 1
    const first = call('a')
    call('b')
    call('c')
    call('d')
    await settled()
    expect([events, permitRequests.length]).toEqual([['a'], 2])
    await first.end('ok')
    expect([events, permitRequests.length]).toEqual([['a', 'b'], 2])
    await answer()
    expect(events).toEqual(['a', 'b', 'c'])
    expect(gates.state(definition.namespace)).toEqual({ running: 2, queued: 1, retryAfterMs: 0 })
  })

  it('gives a permit back when its call completes, or if no call waits', async () => {
    const first = call('a')
    call('b').abort()
    await answer()
    await answer()
    expect(events).toEqual(['a', 'permit aborted'])
    await first.end('failed')
    expect(events.slice(2)).toEqual(['permit failed'])
    expect(gates.state(definition.namespace).running).toBe(0)
  })

  it('keeps the permit of an aborted call until the call has completed', async () => {
    const first = call('a')
    await answer()
    first.abort()
    await settled()
    expect([events, gates.state(definition.namespace).running]).toEqual([['a', 'a aborted'], 1])
    await first.end('failed')
    expect(events.at(-1)).toBe('permit aborted')
  })

  it('starts calls for users first, then promoted refreshes, then other refreshes', async () => {
    declare({ loadConcurrency: 4 })
    call('r1', 'refresh')
    const second = call('r2', 'refresh')
    call('u1')
    call('u2')
    second.setUrgency('user')
    for (let i = 0; i < 4; i++) await answer()
    expect(events).toEqual(['u1', 'u2', 'r2', 'r1'])
  })

  it('keeps the place of a call that has a user again before its turn', async () => {
    declare({ loadConcurrency: 3 })
    const abandoned = call('abandoned')
    const popular = call('popular')
    call('later')
    for (const one of [abandoned, popular]) one.setUrgency('refresh')
    popular.setUrgency('user')
    for (let i = 0; i < 3; i++) await answer()
    expect(events).toEqual(['popular', 'later', 'abandoned'])
  })

  it('lets a promoted refresh wait for loadTimeout again', () => {
    declare({ loadTimeout: '3s' })
    const refresh = call('a', 'refresh')
    clock.pass(2_999)
    refresh.setUrgency('user')
    clock.pass(2_999)
    expect(events).toEqual([])
    clock.pass(1)
    expect(events).toEqual(['a late 0'])
  })

  it('refuses a call that has waited for loadTimeout', () => {
    declare({ loadTimeout: '3s' })
    call('a')
    clock.pass(2_999)
    expect(events).toEqual([])
    clock.pass(1)
    expect(events).toEqual(['a late 0'])
    expect([stats.loadsRefusedTotal, gates.queued, clock.armed]).toEqual([1, 0, 0])
  })

  it('has a queue of 262,144 calls. Refreshes leave half of it to users', { tags: ['long'] }, () => {
    const half = 131_072
    for (let i = 0; i <= half; i++) call(`r${i}`, 'refresh')
    expect(events).toEqual([`r${half} full 0`])
    for (let i = 0; i <= half; i++) call(`u${i}`)
    expect(events.slice(1)).toEqual([`u${half} full 0`])
    expect([gates.queued, stats.loadsRefusedTotal]).toEqual([2 * half, 2])
  })

  it('refuses all calls while the breaker is open', async () => {
    call('a')
    await answer({ retryAfterMs: 800 })
    clock.pass(300)
    call('b')
    expect(events).toEqual(['a open 800', 'b open 500'])
    expect(gates.breakersOpen).toBe(1)
    clock.pass(500)
    call('c')
    await answer()
    expect([events.at(-1), gates.breakersOpen]).toEqual(['c', 0])
  })

  it('makes an even share of the calls while the coordinator is silent or lost', async () => {
    const first = call('a')
    call('b')
    isCoordinatorHealthy = false
    permitRequests[0]?.silent()
    await settled()
    expect(events).toEqual(['a'])
    await answer('unreachable')
    await answer('unreachable')
    expect(events).toEqual(['a'])
    await first.end('ok')
    expect([events, permitRequests]).toEqual([['a', 'b'], []])
  })

  it('has an empty state for a cache without loads', () => {
    expect(gates.state('other')).toEqual({ running: 0, queued: 0, retryAfterMs: 0 })
  })
})
