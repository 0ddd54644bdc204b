/** The log of a partition, in the real store. */
import { expect, test } from 'vitest'
import { Stats } from '../../../lib/base/observe/stats.ts'
import { FrameBuilder, readFrame } from '../../../lib/cluster/rpc/frame.ts'
import { StoreLog } from '../../../lib/replication/log.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import type { StoredRecord } from '../../../lib/store/record.ts'
import { Store } from '../../../lib/store/store.ts'
import { fake } from '../../support/fake-context.ts'

const RECORDS = 20_000

function logOf(count: number) {
  const store = new Store({ bytesMax: 1e9, stats: new Stats(), random: seededRandom(1) })
  const fixed = {
    namespace: 'n',
    partition: 0,
    kind: 'value',
    expiresAtMs: 1e9,
    negative: false,
    isForRegions: false,
    regions: 'none',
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
  const onDropped = () => {}
  const onMerged = () => {}
  const log = new StoreLog(
    fake({ store, meshClock: fake({ now: () => 0 }), dedupTable: fake({}), onDropped, onMerged })
  )
  return { store, log, record }
}

test('a member drops exactly the records that another log no longer has, however many there are', {
  tags: ['long']
}, () => {
  const own = logOf(RECORDS)
  const other = logOf(RECORDS)
  const purged = ['k7', 'k9999', 'k19999']
  for (const key of purged) other.store.drop('n', key)
  const digests = other.log.digestsIn(0, 0)
  const message = {
    type: 'fetched',
    entries: [],
    isComplete: true,
    purged: { position: 0, caches: [], stamp: RECORDS, backups: 1 },
    digests,
    writers: [],
    clearedWrites: [],
    tombstones: []
  } as const
  const frame = new FrameBuilder()
  frame.add(0, message)
  const [received] = readFrame(frame.finish({ clockMs: 1, viewHash: 2 })).messages
  if (received?.message.type !== 'fetched') throw new Error('another message has arrived')
  const dropped = own.log.dropOthers(0, {
    digests: received.message.digests ?? [],
    fork: RECORDS,
    depth: 0,
    purged: received.message.purged
  })
  expect(dropped.map(({ key }) => key)).toEqual(purged)
  expect(own.store.size).toBe(RECORDS - purged.length)
})

test('a member adopts no record that it has cleared, so that is no new purge', () => {
  const { store, log, record } = logOf(0)
  store.addRangeTombstone({ kind: 'prefix', namespace: 'n', text: '', stamp: 5, atMs: 0 })
  const adopted = [1, 7].map(position => log.adopt(0, { position, record: record(position), writes: [] }))
  expect(adopted).toEqual([false, true])
})
