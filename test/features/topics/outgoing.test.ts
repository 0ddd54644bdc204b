import { beforeEach, describe, expect, it } from 'vitest'
import { TOPIC_MESSAGES_MAX } from '../../../lib/cluster/rpc/gossip-messages.ts'
import { Outgoing, TOGETHER_BYTES_MAX, WAITING_BYTES_MAX, WAITING_MAX } from '../../../lib/features/topics/topics.ts'

let outgoing: Outgoing

beforeEach(() => {
  outgoing = new Outgoing()
})

const message = (first: number, length = 1): Uint8Array => new Uint8Array(length).fill(first, 0, 1)
const firsts = () => {
  const batch = outgoing.next()
  return batch && [batch.topic, ...batch.messages.map(([first]) => first)]
}

describe('waiting messages', () => {
  it('leave topic by topic, in the order of each topic', () => {
    for (const [i, topic] of ['a', 'b', 'a', 'a'].entries()) expect(outgoing.add(topic, message(i))).toBe(true)
    expect([firsts(), firsts(), firsts()]).toEqual([['a', 0, 2, 3], ['b', 1], undefined])
  })

  it('of a busy topic do not hold up another topic', () => {
    for (let i = 0; i < TOPIC_MESSAGES_MAX * 2; i++) outgoing.add('loud', message(1))
    outgoing.add('quiet', message(2))
    const turns = Array.from({ length: 3 }, () => outgoing.next())
    const sent = turns.map(turn => `${turn?.messages.length} of ${turn?.topic}`)
    expect(sent).toEqual([`${TOPIC_MESSAGES_MAX} of loud`, '1 of quiet', `${TOPIC_MESSAGES_MAX} of loud`])
  })

  it('share a batch up to a number of bytes, and a large one has its own', () => {
    const half = TOGETHER_BYTES_MAX / 2
    for (const length of [half, half, 1, TOGETHER_BYTES_MAX, 1]) outgoing.add('a', message(1, length))
    const batches = Array.from({ length: 4 }, () => outgoing.next())
    expect(batches.map(batch => batch?.messages.length)).toEqual([2, 1, 1, 1])
    expect(batches.map(batch => batch?.bytes)).toEqual([2 * half, 1, TOGETHER_BYTES_MAX, 1])
  })

  it('are limited in number, until some were sent', () => {
    const taken = Array.from({ length: WAITING_MAX + 3 }, (_, i) => outgoing.add(`topic ${i % 7}`, message(i)))
    expect(taken.filter(Boolean)).toHaveLength(WAITING_MAX)
    expect(taken.at(-1)).toBe(false)
    outgoing.next()
    expect(outgoing.add('a', message(1))).toBe(true)
  })

  it('are limited in bytes', () => {
    const large = message(1, TOGETHER_BYTES_MAX)
    let count = 0
    while (outgoing.add('a', large)) count++
    expect(count).toBe(WAITING_BYTES_MAX / TOGETHER_BYTES_MAX)
    outgoing.next()
    expect(outgoing.add('b', large)).toBe(true)
    expect(outgoing.add('b', message(1))).toBe(false)
  })
})
