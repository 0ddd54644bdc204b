import { describe, expect, it } from 'vitest'
import { LINES_PER_TYPE_MAX, QUIET_MS, ThrottledLog } from '../../../../lib/base/observe/log.ts'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { ManualClock } from '../../cluster/rpc/manual-clock.ts'

function setup() {
  const clock = new ManualClock()
  const stats = new Stats()
  const lines: string[] = []
  const say = (o: object): void => {
    const { peer, type, err } = o as { peer?: string; type: string; err: Error }
    lines.push(`${peer} ${type} ${err.name}`)
  }
  const throttledLog = new ThrottledLog({ clock, stats, log: { debug() {}, info() {}, warn: say, error: say } })
  const complain = (peer: string, type = 'read', err: Error = new TypeError('a bug')): void =>
    throttledLog.error({ peer, type, err }, 'it failed')
  return { clock, stats, lines, throttledLog, complain }
}

describe('a complaint about another member', () => {
  it('does not hide one with another peer, message type or kind of error', () => {
    const { lines, complain } = setup()
    for (let i = 0; i < 2; i++) {
      complain('a')
      complain('b')
      complain('a', 'write')
      complain('a', 'read', new RangeError('another bug'))
      complain('a', 'read', Object.assign(new Error('a bad key'), { code: 'ERR_MESH_KEY' }))
    }
    const first = ['a read TypeError', 'b read TypeError', 'a write TypeError', 'a read RangeError', 'a read Error']
    expect(lines).toEqual(first)
  })

  it('is limited for ever new peers too, and is logged again after a minute', () => {
    const { clock, stats, lines, complain } = setup()
    for (let i = 0; i < LINES_PER_TYPE_MAX + 10; i++) complain(`peer ${i}`)
    expect([lines.length, stats.logLinesWithheldTotal]).toEqual([LINES_PER_TYPE_MAX, 10])
    clock.pass(QUIET_MS)
    complain('peer 0')
    expect(lines).toHaveLength(LINES_PER_TYPE_MAX + 1)
  })

  it('hides no complaint of another type, however many peers it is about', () => {
    const { lines, complain } = setup()
    for (let i = 0; i < 1_000; i++) complain(`outsider ${i}`, 'handshake')
    complain('a', 'loads of products')
    expect(lines.at(-1)).toBe('a loads of products TypeError')
  })
})
