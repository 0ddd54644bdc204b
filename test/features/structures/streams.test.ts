/** The limits, costs and ids of streams. `e2e/redis/redis-replies.test.ts` compares their replies with those of Redis. */
import { describe, expect, it } from 'vitest'
import { memoryOf } from '../../../lib/base/codec/growing-value.ts'
import { defaultCodec } from '../../../lib/base/codec/values.ts'
import { LiveValues } from '../../../lib/features/structures/live-values.ts'
import { run } from '../../../lib/features/structures/run.ts'
import { entryOf } from '../../../lib/features/structures/streams/stream-entries.ts'
import { keyOf, products, times, withProducts } from '../../support/scenario.ts'

const MB = 1024 ** 2

/** One stream at its primary, without a mesh. */
class StoredStream {
  /** How often all of the stream was encoded. */
  encodings = 0
  bytes: Uint8Array | undefined
  readonly #liveValues = new LiveValues()
  readonly #bytesMax: number

  constructor(bytesMax: number, entries: readonly Buffer[] = []) {
    this.#bytesMax = bytesMax
    const entriesBytes = entries.reduce((sum, { length }) => sum + length + 8, 0)
    const trailer = { lastStreamId: `0-${entries.length}`, entriesBytes }
    if (entries.length > 0) this.bytes = defaultCodec.encode([...entries, trailer], { cache: '', key: '' })
  }

  /** Returns the reply, or the refusal. */
  apply(command: string, ...given: readonly (string | number)[]): unknown {
    const at = { namespace: 'streams', key: 'one', stamp: 1 }
    const held = this.bytes && { bytes: this.bytes, codec: defaultCodec, expiresAt: 1, live: this.#liveValues.take(at) }
    const terms = { now: 0, meshNow: 0, bytesMax: this.#bytesMax, random: { integer: () => 0 } }
    const words = given.map(word => Buffer.from(String(word)))
    const { reply, refusal, change, live } = run(command, words, held, terms)
    if (typeof change === 'object') {
      if (held === undefined || memoryOf(change.bytes) !== memoryOf(held.bytes)) this.encodings++
      this.bytes = change.bytes
    }
    if (this.bytes !== undefined) this.#liveValues.keep(at, 1, live, this.bytes)
    return refusal || defaultCodec.decode(reply)
  }

  /** As a backup would find them in the bytes. */
  get ids(): string[] {
    const backup = Object.assign(new StoredStream(this.#bytesMax), { bytes: this.bytes })
    return (backup.apply('XRANGE', '-', '+') as [string][]).map(([id]) => id)
  }
}

const entries = (count: number, fields = 2): Buffer[] =>
  times(count, i => entryOf(BigInt(i + 1), Array(fields).fill(Buffer.of(1))))

describe('a full stream', () => {
  const text = 'x'.repeat(1_000)

  it('refuses an entry without a cap, until it is trimmed', () => {
    const stream = new StoredStream(4_000)
    const replies = times(4, () => stream.apply('XADD', '*', 'text', text))
    expect(replies).toEqual(['0-1', '0-2', '0-3', expect.stringMatching(/too large.*MAXLEN or MINID/)])
    expect([stream.apply('XDEL', '0-2'), stream.apply('XADD', '*', 'text', text)]).toEqual([1, '0-4'])
    expect([stream.apply('XTRIM', 'MAXLEN', 2), stream.apply('XADD', '*', 'text', text)]).toEqual([1, '0-5'])
    expect(stream.ids).toEqual(['0-3', '0-4', '0-5'])
  })

  it.each(['MAXLEN ~ 10000', 'MINID 0'])('evicts its oldest entries with %s', cap => {
    const stream = new StoredStream(4_000)
    for (let i = 0; i < 20; i++) stream.apply('XADD', ...cap.split(' '), '*', 'text', text)
    expect(stream.ids).toEqual(['0-19', '0-20'])
  })

  it('keeps one entry of nearly the whole limit, and refuses a larger one', () => {
    const stream = new StoredStream(4_000, entries(3))
    expect(stream.apply('XADD', 'MAXLEN', 9, '*', 'text', text.repeat(4))).toMatch(/too large/)
    expect(stream.ids).toHaveLength(3)
    stream.apply('XADD', 'MAXLEN', 9, '*', 'text', 'x'.repeat(3_800))
    expect(stream.ids).toEqual(['0-4'])
  })

  it('has 65,535 entries', { tags: ['long'] }, () => {
    const stream = new StoredStream(14 * MB, entries(65_535))
    expect(stream.apply('XADD', '*', 'a', 1)).toMatch(/too large/)
    expect([stream.apply('XADD', 'MAXLEN', 1e6, '*', 'a', 1), stream.apply('XLEN')]).toEqual(['0-65536', 65_535])
  })
})

it('a stream that begins without entries can be decoded, and remembers its last id', () => {
  const stream = new StoredStream(MB)
  stream.apply('XADD', 'MAXLEN', 0, 5, 'a', 1)
  expect([stream.ids, stream.apply('XADD', '5-*', 'a', 1), stream.ids]).toEqual([[], '5-1', ['5-1']])
})

it('LIMIT bounds the entries that one command removes', () => {
  expect(new StoredStream(MB, entries(9)).apply('XTRIM', 'MAXLEN', '~', 1, 'LIMIT', 3)).toBe(3)
})

it('XRANGE refuses a reply with too many fields, and XREAD shortens it', { tags: ['long'] }, () => {
  const stream = new StoredStream(14 * MB, entries(5, 2 ** 16))
  expect(stream.apply('XRANGE', '-', '+')).toMatch(/in pages with COUNT/)
  expect(stream.apply('XREAD', 0)).toHaveLength(4)
})

describe('XADD does not encode all of a capped stream each time', { tags: ['long'] }, () => {
  it('with 10,000 entries', () => {
    const stream = new StoredStream(14 * MB, entries(10_000))
    for (let i = 0; i < 1_000; i++) stream.apply('XADD', 'MAXLEN', '~', 10_000, '*', 'a', 1)
    expect(stream.encodings).toBeLessThanOrEqual(2)
    expect([stream.ids.length, stream.ids[0]]).toEqual([10_000, '0-1001'])
  })

  it('with entries of 900 KB', () => {
    const stream = new StoredStream(14 * MB)
    const add = () => stream.apply('XADD', 'MAXLEN', '~', 10_000, '*', 'data', 'x'.repeat(900 * 1024))
    times(15, add)
    stream.encodings = 0
    expect(times(20, add).at(-1)).toBe('0-35')
    expect(stream.encodings).toBeLessThanOrEqual(4)
    expect(stream.ids).toHaveLength(11)
  })
})

it('ids rise through a takeover that loses entries, even if the wall clock of the backup is behind', async () => {
  const t = await withProducts(2, 1431)
  const key = keyOf(t, 0)
  const addAt = (member: number) => t.until(products(t, member).apply(key, 'XADD', '*', 'by', member))
  t.jumpClock(1, -3_600_000)
  const first = await addAt(0)
  await t.until(products(t, 0).waitForBackups())
  await t.run(1_000)
  t.cut([0], [1])
  const lost = await addAt(0)
  t.crash(0)
  const next = await addAt(1)
  const all = await t.until(products(t, 1).apply(key, 'XRANGE', '-', '+'))
  expect(all?.map(([id]) => id)).toEqual([first, next])
  expect(await t.until(products(t, 1).apply(key, 'XREAD', lost as string))).toEqual([
    [next, [Buffer.from('by'), Buffer.from('1')]]
  ])
})
