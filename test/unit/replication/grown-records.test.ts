import { describe, expect, it } from 'vitest'
import { grownBy, withHeadroom } from '../../../lib/base/codec/growing-value.ts'
import { completed, SentRecords } from '../../../lib/replication/grown-records.ts'
import type { Part } from '../../../lib/replication/state/entries.ts'
import type { StoredRecord } from '../../../lib/store/record.ts'

const newValue = (): Uint8Array => withHeadroom(new Uint8Array(1_000).fill(1), 500)

function recordOf(stamp: number, bytes: Uint8Array): StoredRecord {
  const fixed = {
    namespace: 'n',
    key: 'k',
    partition: 7,
    kind: 'value',
    negative: false,
    isForRegions: false,
    regions: 'none',
    backups: 1
  } as const
  return { ...fixed, stamp, bytes, expiresAtMs: 1 }
}

function partOf(record: StoredRecord, start?: Part['start']): Part {
  const rest = { partition: 7, epoch: { stamp: 1, member: 'a' }, digests: undefined, evicted: [], position: 1 }
  const entries = [{ position: 1, record, writes: [] }]
  return { ...rest, start, entries, isComplete: true, awaitedRank: 1, stamp: 1, purged: undefined }
}

const has = (record?: StoredRecord) => ({ record: () => record })

describe('a record that has grown', () => {
  const value = newValue()
  const first = recordOf(1, value)
  const second = recordOf(2, grownBy(value, Uint8Array.of(2)) as Uint8Array)
  const sent = new SentRecords()
  sent.shortened(partOf(first))
  const part = sent.shortened(partOf(second))

  it('is sent without the bytes that the follower has', () => {
    expect(part.entries[0]?.record.bytes.length).toBeLessThan(30)
    expect(completed(part, has(first))).toEqual(partOf(second))
    // The part comes again, because its answer was lost.
    expect(completed(part, has(second))).toEqual(partOf(second))
  })

  it('grows in the memory of the follower too', () => {
    const held = completed(part, has(first))?.entries[0]?.record
    const third = recordOf(3, grownBy(second.bytes, Uint8Array.of(3)) as Uint8Array)
    const next = completed(sent.shortened(partOf(third)), has(held))?.entries[0]?.record
    expect(next).toEqual(third)
    expect(next?.bytes.buffer).toBe(held?.bytes.buffer)
  })

  it('is not overwritten when its old version grows in another way', () => {
    expect([grownBy(first.bytes, Uint8Array.of(9)), second.bytes.at(-1)]).toEqual([undefined, 2])
  })

  it('is refused by a follower that has another version, or none', () => {
    expect(completed(part, has())).toBeUndefined()
    expect(completed(part, has(recordOf(3, first.bytes)))).toBeUndefined()
  })
})

describe('all of a record is sent', () => {
  const value = newValue()

  it.each<[string, (sent: SentRecords) => Part]>([
    ['if it was encoded again', () => partOf(recordOf(2, newValue()))],
    ['if the follower begins anew', () => partOf(recordOf(2, value), { fork: 0, depth: 0, history: [] })],
    [
      'after a doubt',
      sent => {
        sent.forget()
        return partOf(recordOf(2, value))
      }
    ]
  ])('%s', (_, next) => {
    const sent = new SentRecords()
    sent.shortened(partOf(recordOf(1, value)))
    const part = next(sent)
    expect(completed(sent.shortened(part), has())).toEqual(part)
  })
})
