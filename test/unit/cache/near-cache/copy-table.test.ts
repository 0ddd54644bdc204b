import { expect, it } from 'vitest'
import { NO_TAGS } from '../../../../lib/base/codec/tags.ts'
import { Signal } from '../../../../lib/base/signal.ts'
import { CopyTable } from '../../../../lib/cache/near-cache/copy-table.ts'
import { HeldLeases } from '../../../../lib/cache/near-cache/held-leases.ts'
import { MemoryBudget } from '../../../../lib/cache/near-cache/memory-budget.ts'
import { hashOf } from '../../../../lib/store/key-index.ts'
import { NO_RECORD } from '../../../../lib/store/rows.ts'

const SEED = { low: 1, high: 2 }

function setUp() {
  const leases = new HeldLeases()
  const memoryBudget = new MemoryBudget(1e9, { bytes: 0, recordPut: new Signal() })
  const table = new CopyTable({ meshClock: { now: () => 0 }, memoryBudget, leases })
  const find = (n: number): number => table.find(0, `k${n}`, hashOf(`k${n}`, SEED))

  /** Stores copies with the keys and stamps from `from` on. */
  function put(from: number, count: number, leaseId: number): void {
    const lease = leases.getOrBegin('a', leaseId, 0)
    for (let n = from; n < from + count; n++) {
      const name = { cacheId: 0, key: `k${n}`, hash: hashOf(`k${n}`, SEED), partition: 0 }
      table.put(name, { bytes: Uint8Array.of(1), negative: false, stamp: n, expiresAtMs: 9, tags: NO_TAGS }, lease, 9)
    }
  }
  return { table, find, put }
}

it('keeps the void copies of an ended lease while new ones arrive, so that they can be revalidated', () => {
  const { table, find, put } = setUp()
  put(0, 1_000, 1)
  put(1_000, 1_000, 2)
  for (let n = 0; n < 2_000; n++)
    expect([table.leaseOf(find(n))?.id, table.isEmpty(find(n))]).toEqual([n < 1_000 ? undefined : 2, false])
})

it('returns the memory of its rows when it shrinks, although the copies that stay were the last to come', {
  tags: ['long']
}, () => {
  const { table, find, put } = setUp()
  put(0, 30_000, 1)
  const heldBytes = table.heldBytes
  table.trim(table.bytes / 30)
  expect(table.heldBytes).toBeLessThan(heldBytes / 3)
  for (let n = 29_500; n < 30_000; n++) expect(table.stampOf(find(n))).toBe(n)
  table.trim(0)
  expect([table.size, table.bytes, find(29_999)]).toEqual([0, 0, NO_RECORD])
})
