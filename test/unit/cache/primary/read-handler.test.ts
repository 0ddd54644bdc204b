import { beforeEach, describe, expect, it } from 'vitest'
import { Stats } from '../../../../lib/base/observe/stats.ts'
import { ReadHandler } from '../../../../lib/cache/primary/read-handler.ts'
import type { StoredRecord } from '../../../../lib/store/record.ts'
import { FakeServer, fake, fakeTopology } from '../../../support/fake-context.ts'
import { READ } from '../../cluster/rpc/read-request.ts'

let stats: Stats
let server: FakeServer
let stored: Record<string, StoredRecord>

/** This member is primary of all keys that do not begin with `x`. One of them, `stale`, has a stale value. */
beforeEach(() => {
  stats = new Stats()
  server = new FakeServer(stats)
  stored = {}
  new ReadHandler({
    server,
    stats,
    topology: fakeTopology({
      partitionOf: (_, key) => (key.startsWith('x') ? 1 : 0),
      isPrimaryOf: partition => partition === 0
    }),
    primary: fake({
      plainValue: (_, key) => stored[key],
      stored: () => stored.a,
      isAbsent: (_, key) => key !== 'stale',
      read: (_, __, respond) => {
        respond({ type: 'absent' })
        return undefined
      }
    }),
    links: fake({ listen: () => {} }),
    replicator: fake(),
    readLeases: fake(),
    hotKeyTracker: { count: () => {} }
  })
})

function store(key: string, over: Partial<StoredRecord> = {}): void {
  const rest = { namespace: 'n', key, partition: key.startsWith('x') ? 1 : 0, backups: 0, lifetime: undefined }
  const bytes = Uint8Array.of(1, 2)
  stored[key] = {
    ...rest,
    stamp: 5,
    kind: 'value',
    bytes,
    negative: false,
    isForRegions: false,
    regions: 'none',
    expiresAtMs: 9,
    ...over
  }
}

describe('a read of a stored value', () => {
  it('is refused by a member that is not the primary of the key', () => {
    store('xk')
    expect(server.ask({ ...READ, key: 'xk' })).toEqual([{ type: 'notPrimary' }])
    expect(stats.requestsMisroutedTotal).toBe(1)
  })
})

describe('a read of many keys', () => {
  function findMany(keys: readonly string[]) {
    const parts: { last: boolean; items: string[] }[] = []
    server.serve('peer', { type: 'readMany', keepsCopy: false, needsBytes: true, namespace: 'n', keys }, reply => {
      if (reply.type !== 'found') throw new Error(`it answered ${reply.type}`)
      // The store may overwrite the bytes of a value at its next call, and the reply must not change.
      for (const { bytes } of Object.values(stored)) bytes.fill(0xff)
      const { states, ends, bytes } = reply
      expect(bytes).not.toContain(0xff)
      const items = states.map((state, i) => `${state} ${(ends[i] ?? 0) - (ends[i - 1] ?? 0)}`)
      for (const { bytes } of Object.values(stored)) bytes.fill(0)
      parts.push({ last: reply.last, items })
    })
    return parts
  }

  it('is answered in the order of the keys, with the state of each', () => {
    store('a', { bytes: new Uint8Array(3) })
    store('nothing', { bytes: new Uint8Array(1), negative: true })
    store('huge', { bytes: new Uint8Array(52 * 1024 + 1) })
    store('x', { bytes: new Uint8Array(9) })
    const items = ['value 3', 'absent 0', 'elsewhere 0', 'negative 1', 'large 0', 'alone 0', 'value 3']
    expect(findMany(['a', 'b', 'x', 'nothing', 'huge', 'stale', 'a'])).toEqual([{ last: true, items }])
  })
})
