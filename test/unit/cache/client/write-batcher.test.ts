import { beforeEach, describe, expect, it } from 'vitest'
import { turn } from '../../../../lib/adapters/node-runtime.ts'
import { noTracing } from '../../../../lib/base/ports/tracing.ts'
import { Signal } from '../../../../lib/base/signal.ts'
import { type ChangeEnd, WriteBatcher, type WriteBatcherDeps } from '../../../../lib/cache/client/write-batcher.ts'
import { WriteLimiter } from '../../../../lib/cache/client/write-limiter.ts'
import { CallFailed } from '../../../../lib/cluster/rpc/client.ts'
import type { ChangeWithId, MessageOf } from '../../../../lib/cluster/rpc/messages.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

interface Sent {
  readonly peer: string
  readonly keys: readonly string[]
  readonly timeoutMs: number
  part(reply: MessageOf<'changed'>): boolean
  end(reply: MessageOf<'overloaded'> | CallFailed): void
}

let clock: ManualClock
let batcher: WriteBatcher
let sent: Sent[]

beforeEach(() => {
  clock = new ManualClock()
  sent = []
  const begin = (peer: string, { changes }: MessageOf<'change'>, terms: never, end: Sent['end']): void => {
    const { timeoutMs, onPart } = terms as { timeoutMs: number; onPart: Sent['part'] }
    sent.push({ peer, keys: changes.map(({ change }) => change.key), timeoutMs, part: onPart, end })
  }
  const deps = { clock, client: { begin, requesting: new Signal() }, timeoutMs: 2_000, tracing: noTracing }
  batcher = new WriteBatcher(deps as unknown as WriteBatcherDeps, new WriteLimiter(clock, () => 2))
})

/** Returns the results until now; a later one is added. */
function send(key: string, { peer = 'a', valueBytes = 10, endMs = 6_000 } = {}): ChangeEnd[] {
  const results: ChangeEnd[] = []
  const change = { change: { type: 'write', key, bytes: new Uint8Array(valueBytes) } } as unknown as ChangeWithId
  batcher.send(peer, change, { endMs, claim: undefined }, result => results.push(result))
  return results
}

const written = (place: number) => ({ place, reply: { type: 'written', stamp: place + 1 } }) as const

describe('changes that begin in one turn', () => {
  it('share a request to each primary, and each gets its own answer', async () => {
    const first = send('k1')
    send('k2', { peer: 'b' })
    const third = send('k3')
    expect(sent).toEqual([])
    await turn()
    expect(sent).toMatchObject([
      { peer: 'a', keys: ['k1', 'k3'], timeoutMs: 2_000 },
      { peer: 'b', keys: ['k2'] }
    ])
    // A large part may arrive after the last one.
    expect(sent[0]?.part({ type: 'changed', last: true, replies: [written(1)] })).toBe(false)
    expect([first, third]).toMatchObject([[], [{ stamp: 2 }]])
    expect(sent[0]?.part({ type: 'changed', last: false, replies: [written(0)] })).toBe(true)
    expect([first, third]).toMatchObject([[{ stamp: 1 }], [{ stamp: 2 }]])
  })

  it('leave at once when their request is full, and a large value travels alone', () => {
    for (let i = 0; i < 50; i++) send(`k${i}`, { valueBytes: 1_000 })
    expect(sent.map(({ keys }) => keys.length)).toEqual([47])
    send('large', { valueBytes: 60_000 })
    expect(sent.map(({ keys }) => keys.length)).toEqual([47, 3, 1])
  })

  it('do not share a request if one must end earlier', async () => {
    send('k1')
    send('k2', { endMs: 1_500 })
    await turn()
    expect(sent).toMatchObject([
      { keys: ['k1'], timeoutMs: 2_000 },
      { keys: ['k2'], timeoutMs: 500 }
    ])
  })

  it('all learn of a failure, except for those that have an answer', async () => {
    const first = send('k1')
    const second = send('k2')
    await turn()
    sent[0]?.part({ type: 'changed', last: false, replies: [written(0)] })
    const lost = new CallFailed('lost', true)
    sent[0]?.end(lost)
    expect([first, second]).toMatchObject([[{ stamp: 1 }], [lost]])
  })
})
