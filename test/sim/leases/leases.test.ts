import { describe, expect, it, vi } from 'vitest'
import type { PeerId } from '../../../lib/base/ports/transport.ts'
import { BackupClient } from '../../../lib/cache/client/failover.ts'
import { ReadCoalescer } from '../../../lib/cache/client/read-coalescer.ts'
import { LoadResultHandler } from '../../../lib/cache/loading/load-result-handler.ts'
import { HeldLeases } from '../../../lib/cache/near-cache/held-leases.ts'
import { HolderRouter } from '../../../lib/cache/near-cache/holder-router.ts'
import { HolderWaits } from '../../../lib/cache/near-cache/holder-waits.ts'
import { NearCache } from '../../../lib/cache/near-cache/near-cache.ts'
import { NearCacheManager } from '../../../lib/cache/near-cache/near-cache-manager.ts'
import { ReadLeaseManager } from '../../../lib/cache/near-cache/read-lease-manager.ts'
import { Revalidator } from '../../../lib/cache/near-cache/revalidator.ts'
import { Primary } from '../../../lib/cache/primary/primary.ts'
import { Membership } from '../../../lib/cluster/membership/membership.ts'
import type { PopularKey } from '../../../lib/cluster/rpc/near-messages.ts'
import { Topology } from '../../../lib/cluster/topology/topology.ts'
import { MailboxWriter } from '../../../lib/features/thread/mailbox.ts'
import { Replicator } from '../../../lib/replication/replicator.ts'
import { Partition } from '../../../lib/replication/state/partition.ts'
import { plant } from '../../support/plant.ts'
import { withSeeds } from '../../support/seeds.ts'
import { expectFound, expectFoundIn } from '../planted.ts'
import { replayCommand } from '../replay.ts'
import { type LeaseKnobs, runLeases } from './leases.ts'

const STALE = /^reads are fresh/
/** Many changes of the same keys fit into a short block. */
const QUICK = { delayMsMax: 1, turnMs: 0, large: false, versions: false, coldKeys: false } as const
const UNDISTURBED = {
  fault: 'none',
  tinyMemory: false,
  blocks: false,
  slowLinks: false,
  overloads: false,
  near: true
} as const
const DISTURBED_DEPLOY = {
  fault: 'rolling deploy',
  dataMembers: 3,
  threads: false,
  blocks: true,
  slowLinks: true,
  changes: ['set', 'delete']
} as const

withSeeds('no read is stale, wherever it is answered', { from: 1, count: 20, isLong: true }, async seed => {
  expect((await runLeases(seed)).violation, replayCommand(seed, 'leases')).toBeUndefined()
})

withSeeds('no read is stale while newcomers serve first, and old members leave', { from: 1, count: 2 }, async seed => {
  const knobs = { fault: 'rolling deploy', busy: true, overloads: false } as const
  const joinSlowly = vi.spyOn(Membership.prototype, 'joinSlowly')
  expect((await runLeases(seed, { knobs })).violation, replayCommand(seed, 'leases', knobs)).toBeUndefined()
  expect(joinSlowly).toHaveBeenCalledWith(true)
  joinSlowly.mockRestore()
})

withSeeds('with asynchronous backups, no read is stale while no member blocks', { from: 1, count: 5 }, async seed => {
  const knobs = { fault: 'none', blocks: false, slowLinks: false, overloads: false, backupAcks: 0 } as const
  expect((await runLeases(seed, { knobs })).violation, replayCommand(seed, 'leases', knobs)).toBeUndefined()
})

withSeeds('no read is stale beside a busy primary whose cache lacks memory', { from: 1, count: 3 }, async seed => {
  const knobs = {
    fault: 'none',
    blocks: true,
    overloads: false,
    tinyMemory: true,
    changes: ['set', 'delete', 'refresh']
  } as const
  expect((await runLeases(seed, { knobs })).violation, replayCommand(seed, 'leases', knobs)).toBeUndefined()
})

withSeeds(
  'no read is stale in a rolling deploy with blocks and slow links',
  { from: 1, count: 3, isLong: true },
  async seed => {
    const knobs = DISTURBED_DEPLOY
    expect((await runLeases(seed, { knobs })).violation, replayCommand(seed, 'leases', knobs)).toBeUndefined()
  }
)

withSeeds(
  'no read is stale in a rolling deploy with overloaded members',
  { from: 1, count: 3, isLong: true },
  async seed => {
    const knobs = { fault: 'rolling deploy', overloads: true } as const
    expect((await runLeases(seed, { knobs })).violation, replayCommand(seed, 'leases', knobs)).toBeUndefined()
  }
)

it.each([
  ['an overloaded member accepts no outdated copy while it connects to a new primary', 144_800_131],
  ['no local load is reused beside a straggler, which completes writes in each turn', 144_900_037],
  ['no local load is reused after its key has moved', 146_000_116]
])('%s', { tags: ['long'] }, async (_, seed) => {
  const knobs = { overloads: true }
  expect((await runLeases(seed, { knobs })).violation, replayCommand(seed, 'leases', knobs)).toBeUndefined()
})

it('no stored key is loaded when its backup blocks right after its primary', { tags: ['long'] }, async () => {
  const seed = 148_001_034
  expect((await runLeases(seed)).violation, replayCommand(seed, 'leases')).toBeUndefined()
})

it('only a member that has left loads a stored key', { tags: ['long'] }, async () => {
  const knobs = { fault: 'leave', dataMembers: 2, versions: true, overloads: false } as const
  for (const seed of [80000049, 80000092]) expect((await runLeases(seed, { knobs })).violation).toBeUndefined()
})

function expectFoundWith(knobs: Partial<LeaseKnobs>, promise: RegExp): Promise<void> {
  return expectFoundIn(seed => runLeases(seed, { knobs: { ...UNDISTURBED, ...knobs } }), promise)
}

describe('random leases find', { tags: ['long'] }, () => {
  it('a write that does not wait for the holders', async () => {
    plant(HolderWaits.prototype, 'begin', (_, onEnd) => onEnd())
    await expectFoundWith({}, STALE)
  })

  // Only the wall clock shows this pause.
  it('a lease that outlives the sleep of its machine', async () => {
    const { keep } = NearCache.prototype
    plant(NearCache.prototype, 'keep', function (this: NearCache, key, value, lease) {
      keep.call(this, key, value, Object.assign(lease, { wallLeadMs: Number.POSITIVE_INFINITY }))
    })
    await expectFoundWith({ fault: 'suspend holder', frozenMs: 4_500 }, STALE)
  })

  it('a lease that its holder uses for longer than the primary waits', async () => {
    const { granted } = NearCacheManager.prototype
    plant(NearCacheManager.prototype, 'granted', function (this: NearCacheManager, read, key, value) {
      granted.call(this, { ...read, readLease: { ...read.readLease, ms: 60_000 } }, key, value)
    })
    await expectFoundWith({ fault: 'freeze holder', frozenMs: 2_500 }, STALE)
  })

  it('a reply that is kept although an invalidation has overtaken it', async () => {
    plant(NearCacheManager.prototype, 'isOvertaken', () => false)
    await expectFoundWith({ large: true, changeShare: 0.2, changes: ['set'], slowLinks: true, keyless: 2 }, STALE)
  })

  // Otherwise its invalidation arrives before its reply.
  it('a writer that keeps its own copy', async () => {
    plant(NearCacheManager.prototype, 'written', () => {})
    await expectFoundWith({ fault: 'full lanes', frozenMs: 4_500, changeShare: 0.2, changes: ['set'] }, STALE)
  })

  it('a delete that leaves the value in the copy', async () => {
    plant(NearCache.prototype, 'empty', () => true)
    await expectFoundWith({ changes: ['set', 'delete'] }, STALE)
  })

  it('a holder that keeps the copies of a moved partition', async () => {
    plant(HeldLeases.prototype, 'detach', () => {})
    // A revalidation would find these copies too, because their lease is not that of the current primary.
    plant(Revalidator.prototype, 'schedule', () => {})
    await expectFoundWith({ fault: 'join', keyless: 2 }, STALE)
  })

  it('a follower that answers although writes do not wait for it', async () => {
    const { isCopyUsable } = Replicator.prototype
    plant(Replicator.prototype, 'isCopyUsable', function (this: Replicator, record) {
      return isCopyUsable.call(this, record, true)
    })
    await expectFoundWith({ ...DISTURBED_DEPLOY, ...QUICK, calmUntilMove: true, near: false }, STALE)
  })

  it('a previous primary that answers a takeover before its holders have confirmed', async () => {
    plant(ReadLeaseManager.prototype, 'afterResigned', onEnd => onEnd())
    await expectFoundWith({ ...DISTURBED_DEPLOY, keyless: 2 }, /^reads are fresh.* from a near copy/)
  })

  it('a successor that answers before it has the end of the log', async () => {
    const { inherit } = Partition.prototype
    plant(Partition.prototype, 'inherit', function (this: Partition, epoch) {
      inherit.call(this, epoch, 0)
    })
    const busy = { changes: ['set'], changeShare: 0.2, large: true, blocks: false, near: false } as const
    await expectFoundWith({ ...DISTURBED_DEPLOY, ...QUICK, ...busy }, STALE)
  })

  it('a copy that is revalidated without comparing its version', async () => {
    const { inherit } = ReadLeaseManager.prototype
    const { peekPlainValue } = Primary.prototype
    // A revalidation passes the reported copies to `inherit`. Its lookups then find the version and expiry of the copy.
    let reported: readonly PopularKey[] = []
    plant(ReadLeaseManager.prototype, 'inherit', function (this: ReadLeaseManager, copies) {
      reported = copies
      queueMicrotask(() => {
        reported = []
      })
      inherit.call(this, copies)
    })
    plant(Primary.prototype, 'peekPlainValue', function (this: Primary, namespace, key) {
      const record = peekPlainValue.call(this, namespace, key)
      const copy = reported.find(each => each.key === key)
      return record && copy ? { ...record, ...copy, lifetime: undefined } : record
    })
    await expectFoundWith({ ...DISTURBED_DEPLOY, keyless: 2 }, STALE)
  })

  it('a refill that overtakes a write', async () => {
    const { refilled } = NearCacheManager.prototype
    // The values wait for the next message of their primary, which may be the one that outdates them.
    const waiting = new WeakMap<NearCacheManager, (() => void)[]>()
    plant(NearCacheManager.prototype, 'refilled', function (this: NearCacheManager, read, key, value) {
      const copy = { ...value, bytes: value.bytes.slice(), tags: value.tags.slice() }
      const keep = () => refilled.call(this, { ...read, beganMs: Number.MAX_SAFE_INTEGER }, key, copy)
      waiting.set(this, [...(waiting.get(this) ?? []), keep])
      return true
    })
    const { granted } = NearCacheManager.prototype
    plant(NearCacheManager.prototype, 'granted', function (this: NearCacheManager, read, key, value) {
      const late = waiting.get(this) ?? []
      waiting.delete(this)
      granted.call(this, read, key, value)
      for (const keep of late) keep()
    })
    await expectFoundWith(
      { fault: 'rolling deploy', threads: false, changeShare: 0.2, delayMsMax: 12, changes: ['set'] },
      STALE
    )
  })

  it('a backup that answers for a primary that is merely slow', async () => {
    const { hedge } = BackupClient.prototype
    plant(BackupClient.prototype, 'hedge', function (this: BackupClient, read, slow, _, onValue) {
      return hedge.call(this, read, slow, 'silent', onValue)
    })
    await expectFoundWith({ backupAcks: 0, turnMs: 30, large: true, changeShare: 0.2, changes: ['set'] }, STALE)
  })

  it('a write that does not wait for the backups of a primary that blocks', async () => {
    await expectFoundWith({ blocks: true, backupAcks: 0, changeShare: 0.2, changes: ['set'] }, STALE)
  })

  it('a refresh that does not wait for the backups', async () => {
    plant(Replicator.prototype, 'awaitAcks', (_partition, _write, _ms, onEnd) => void onEnd({ end: 'done' }))
    await expectFoundWith({ blocks: true, changeShare: 0.2, changes: ['refresh'] }, STALE)
  })

  it('a local result that is reused in the next block of its primary', async () => {
    const { isShared } = LoadResultHandler.prototype
    plant(LoadResultHandler.prototype, 'isShared', function (this: LoadResultHandler, load, limits) {
      return isShared.call(this, load, { ...limits, beganAfterMs: 0 })
    })
    const members = { threads: true, dataMembers: 2, keyless: 2 }
    await expectFoundWith(
      { ...QUICK, ...members, blocks: true, longBlocks: true, changeShare: 0.2, changes: ['delete'] },
      STALE
    )
  })

  it('a read from the primary that is hedged to a backup', async () => {
    const { read } = ReadCoalescer.prototype
    plant(ReadCoalescer.prototype, 'read', function (this: ReadCoalescer, request, ...rest) {
      return read.call(this, { ...request, isExact: undefined }, ...rest)
    })
    const knobs = { ...QUICK, ...UNDISTURBED, slowLinks: true, changeShare: 0.2, changes: ['set', 'delete'] } as const
    await expectFoundWith(knobs, /^reads from the primary are linearizable/)
  })

  it('a write that waits for a holder that has exited', async () => {
    plant(Topology.prototype, 'isRefusing', () => false)
    await expectFoundWith({ fault: 'crash holder' }, /^no write waits for a lease/)
  })

  it('an application that reads a copy before it has drained its mailbox', async () => {
    plant(NearCacheManager.prototype, 'useMailbox', () => {})
    await expectFoundWith({ threads: true, fault: 'freeze holder', frozenMs: 300, changeShare: 0.2 }, STALE)
  })

  it('a thread that confirms a clear and does not pass it on', async () => {
    const { put } = MailboxWriter.prototype
    plant(MailboxWriter.prototype, 'put', function (this: MailboxWriter, primary, message) {
      if (message.type === 'fill' || message.change.type !== 'clear') put.call(this, primary, message)
    })
    await expectFoundWith({ threads: true, lostGossip: 1, soft: false, changes: ['set', 'clear'] }, STALE)
  })

  it('a write that waits for an application although its thread runs', async () => {
    plant(HolderRouter.prototype, 'setLocalHolder', () => {})
    await expectFoundWith({ threads: true, fault: 'freeze holder', frozenMs: 1_500 }, /^no write waits for a lease/)
  })

  // A primary only stops renewing the lease of a straggler, so the copies go on answering until it has expired.
  it('a write that does not wait for a straggler whose lease still runs', async () => {
    const { send } = HolderRouter.prototype
    plant(HolderRouter.prototype, 'send', function (this: HolderRouter, holder, message) {
      const outcome = send.call(this, holder, message)
      return this.confirmsLate(holder) ? 'delivered' : outcome
    })
    await expectFoundWith({ overloads: true, threads: false, keyless: 2 }, /^reads are fresh.* from a near copy/)
  })

  it('a straggler that never recovers', async () => {
    const { responsivenessOf } = Topology.prototype
    const stragglers = new WeakMap<Topology, PeerId>()
    plant(Topology.prototype, 'responsivenessOf', function (this: Topology, peer) {
      const responsiveness = responsivenessOf.call(this, peer)
      if (responsiveness === 'straggling') stragglers.set(this, peer)
      return stragglers.get(this) === peer ? 'straggling' : responsiveness
    })
    await expectFoundWith({ overloads: true }, /^a straggler recovers/)
  })

  it('a member that keeps no copies', async () => {
    plant(NearCache.prototype, 'keep', () => undefined)
    await expectFoundWith({}, /^copies answer reads/)
  })
})

describe('the checkers find', { tags: ['long'] }, () => {
  it('a near copy that ignores the changes of other members', async () => {
    plant(NearCache.prototype, 'invalidate', () => {})
    plant(NearCache.prototype, 'empty', () => true)
    plant(NearCache.prototype, 'replace', () => true)
    await expectFound(/^no stale read/, { near: true, sets: true })
  })
})
