import { describe, expect, it } from 'vitest'
import { ThrottledLog } from '../../../../lib/base/observe/log.ts'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import type { Logger } from '../../../../lib/base/ports/runtime.ts'
import { noLog } from '../../../../lib/base/ports/runtime.ts'
import { Inbox } from '../../../../lib/cluster/rpc/links.ts'
import { ManualClock } from './manual-clock.ts'

const FRAME = new Uint8Array(1)

function setup(onMessage?: (inbox: Inbox, call: number) => void, log: Logger = noLog) {
  const clock = new ManualClock()
  const heard: string[] = []
  const inbox: Inbox = new Inbox({
    clock,
    throttledLog: new ThrottledLog({ clock, log, stats: new Stats() }),
    onMessage: (peer, call) => {
      heard.push(`${peer}${call}`)
      onMessage?.(inbox, call)
      return false
    }
  })
  const messages = (from: number, count: number) =>
    Array.from({ length: count }, (_, i) => ({ call: from + i, message: { type: 'absent' } as const }))
  const names = (peer: string, from: number, count: number) =>
    Array.from({ length: count }, (_, i) => `${peer}${from + i}`)
  return { clock, heard, inbox, messages, names }
}

describe('an inbox', () => {
  it('handles one slice of messages in each turn, in order and from all peers', () => {
    const { clock, heard, inbox, messages, names } = setup()
    inbox.add('a', messages(0, 50), FRAME)
    inbox.add('b', messages(0, 100), FRAME)
    expect(heard).toEqual([...names('a', 0, 50), ...names('b', 0, 14)])
    clock.endTurn()
    expect(heard).toHaveLength(128)
    inbox.add('a', messages(50, 1), FRAME)
    expect(heard).toHaveLength(128)
    clock.endTurn()
    expect(heard).toEqual([...names('a', 0, 50), ...names('b', 0, 100), 'a50'])
    clock.endTurn()
    inbox.add('a', messages(51, 64), FRAME)
    expect(heard).toHaveLength(151 + 64)
  })

  it('handles all messages at once if too many wait', () => {
    const { heard, inbox, messages } = setup()
    inbox.add('a', messages(0, 1_000), FRAME)
    expect(heard).toHaveLength(64)
    inbox.add('a', messages(1_000, 1_000), FRAME)
    expect(heard).toHaveLength(2_000)
  })

  it('handles all waiting messages on finish, also from within a handler', () => {
    const { clock, heard, inbox, messages, names } = setup((inbox, call) => {
      if (call === 3) inbox.finish()
    })
    inbox.add('a', messages(0, 200), FRAME)
    expect(heard).toEqual(names('a', 0, 200))
    clock.endTurn()
    expect(heard).toHaveLength(200)
  })

  it('logs an error of a handler, and goes on with the next message', () => {
    const errors: string[] = []
    const log = { ...noLog, error: (o: object) => errors.push(String((o as { err: Error }).err.message)) }
    const { heard, inbox, messages } = setup((_, call) => {
      if (call === 1) throw new Error('broken')
    }, log)
    inbox.add('a', messages(0, 3), FRAME)
    expect(heard).toEqual(['a0', 'a1', 'a2'])
    expect(errors).toEqual(['broken'])
  })
})
