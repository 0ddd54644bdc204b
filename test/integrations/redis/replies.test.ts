/** The memory of replies that wait for a client. */
import { expect, it } from 'vitest'
import { bytesIn, memoryOf, Pairs, Written, wireOf } from '../../../lib/integrations/redis/replies.ts'

const TINY_PARTS = Array.from({ length: 1_000 }, () => Buffer.of(0xff))

it('counts the objects of tiny parts, until they are written as one string', () => {
  expect(memoryOf(TINY_PARTS)).toBeGreaterThan(10 * bytesIn(TINY_PARTS))
  expect(memoryOf(new Written(TINY_PARTS, 2))).toBe(wireOf(TINY_PARTS, 2).length)
})

it.each([2, 3] as const)('sends the same bytes for a written reply in protocol %i', protocol => {
  const replies = [null, TINY_PARTS, new Pairs([['größe', 1]])]
  expect(
    wireOf(
      replies.map(reply => new Written(reply, protocol)),
      protocol
    )
  ).toBe(wireOf(replies, protocol))
})
