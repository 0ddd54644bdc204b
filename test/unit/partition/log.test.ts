/** The log of a partition with more records than any message lists one by one. */
import { expect, test } from 'vitest'
import { Stats } from '../../../lib/observe/stats.ts'
import { StoreLog, type StoreLogDeps } from '../../../lib/partition/log.ts'
import { FrameBuilder, readFrame } from '../../../lib/rpc/frame.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import type { StoredRecord } from '../../../lib/store/record.ts'
import { Store } from '../../../lib/store/store.ts'
import { fake } from '../fake-context.ts'

const RECORDS = 20_000

function logOf(count: number) {
  const store = new Store({ bytesMax: 1e9, stats: new Stats(), random: seededRandom(1) })
  const fixed = {
    namespace: 'n',
    partition: 0,
    kind: 'value',
    expiresAtMs: 1e9,
    negative: false,
    isNews: false,
    backups: 1
  } as const
  const record = (i: number): StoredRecord => ({
    ...fixed,
    key: `k${i}`,
    stamp: i + 1,
    bytes: new Uint8Array(1),
    lifetime: undefined
  })
  for (let i = 0; i < count; i++) store.put(record(i))
  return { store, log: new StoreLog(fake<StoreLogDeps>({ store, onDropped: () => {}, onMerged: () => {} })) }
}

test('a member drops exactly the records that another log no longer has, however many there are', () => {
  const [own, other] = [logOf(RECORDS), logOf(RECORDS)]
  const gone = ['k7', 'k9999', 'k19999']
  for (const key of gone) other.store.drop('n', key)
  const prints = other.log.printsIn(0, 0)
  const message = {
    type: 'fetched',
    entries: [],
    isComplete: true,
    gone: { position: 0, caches: [], stamp: RECORDS },
    prints,
    writers: []
  } as const
  const frame = new FrameBuilder()
  frame.add(0, message)
  const [received] = readFrame(frame.finish({ clockMs: 1, viewHash: 2 })).messages
  if (received?.message.type !== 'fetched') throw new Error('another message has arrived')
  const dropped = own.log.dropOthers(0, {
    prints: received.message.prints ?? [],
    fork: RECORDS,
    depth: 0,
    gone: received.message.gone
  })
  expect(dropped.map(({ key }) => key)).toEqual(gone)
  expect(own.store.size).toBe(RECORDS - gone.length)
})
