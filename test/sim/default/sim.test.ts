/**
 * Runs a few dozen seeds, proves that a seed replays, and proves that the checkers can see. For that, it plants bugs
 * that they must find.
 */

import { describe, expect, it } from 'vitest'
import { CacheReader } from '../../../lib/api/calls/read-calls.ts'
import { SingleFlight } from '../../../lib/cache/loading/single-flight.ts'
import { Primary } from '../../../lib/cache/primary/primary.ts'
import { MemberTable } from '../../../lib/cluster/membership/member-table.ts'
import { Membership } from '../../../lib/cluster/membership/membership.ts'
import { VoterMajority } from '../../../lib/cluster/membership/voter-majority.ts'
import { PARTITIONS } from '../../../lib/cluster/placement/hash.ts'
import { RpcClient } from '../../../lib/cluster/rpc/client.ts'
import type { MemberFields } from '../../../lib/cluster/rpc/messages.ts'
import { RpcServer } from '../../../lib/cluster/rpc/server.ts'
import { RecentLosses } from '../../../lib/cluster/topology/recent-losses.ts'
import { Topology } from '../../../lib/cluster/topology/topology.ts'
import { RowWatcher } from '../../../lib/cluster/witness/row-watcher.ts'
import { MovedWrites } from '../../../lib/features/origin-writes/moved-writes.ts'
import { WriteBehind } from '../../../lib/features/origin-writes/write-behind.ts'
import { BypassingReader } from '../../../lib/features/verify/bypassing-reader.ts'
import { Verifier } from '../../../lib/features/verify/verifier.ts'
import { DedupTable } from '../../../lib/replication/dedup-table.ts'
import { Store } from '../../../lib/store/store.ts'
import { MeshClock } from '../../../lib/store/version.ts'
import { plant } from '../../support/plant.ts'
import { withSeeds } from '../../support/seeds.ts'
import { type Knobs, NO_KNOBS } from '../knobs.ts'
import { expectFound } from '../planted.ts'
import { replayCommand } from '../replay.ts'
import { runSeed } from '../run.ts'

const ONLY_JOINS_AND_LEAVES: Partial<Knobs> = {
  crash: false,
  split: false,
  oneWay: false,
  pause: false,
  loss: false,
  powerLoss: false,
  brokenPaths: false,
  slowLoops: false,
  lostLinks: false,
  lateWrites: false,
  stoppedClocks: false,
  lostMinute: false,
  wrongClocks: false,
  pressure: false,
  stalls: false
}

describe('the simulator', () => {
  it('has the number of partitions for which the seeds are pinned', () => {
    expect(PARTITIONS).toBe(256)
  })

  withSeeds('finds no violation', { from: 1, count: 30 }, async seed => {
    expect((await runSeed(seed)).violation, replayCommand(seed)).toBeUndefined()
  })

  withSeeds(
    'loses no count and no origin write while members join and leave',
    { from: 1, count: 5, isLong: true },
    async seed => {
      const knobs = {
        ...ONLY_JOINS_AND_LEAVES,
        counts: true,
        commands: true,
        originWrites: true,
        leave: true,
        rolling: true
      }
      expect((await runSeed(seed, { knobs })).violation).toBeUndefined()
    }
  )

  withSeeds('finds no violation on narrow links', { from: 1, count: 2 }, async seed => {
    expect((await runSeed(seed, { knobs: { narrow: true, bulk: true } })).violation).toBeUndefined()
  })

  withSeeds('finds no violation with a witness', { from: 1, count: 10 }, async seed => {
    const knobs = { witness: true, split: true, longSplits: true }
    expect((await runSeed(seed, { knobs })).violation).toBeUndefined()
  })

  it('trusts the backups that were made between three crashes', { tags: ['long'] }, async () => {
    const knobs = { witness: true, split: true, splitsInMoves: true, shop: true }
    expect((await runSeed(159_290, { knobs })).violation).toBeUndefined()
  })

  it.each([162_900_349, 162_900_350])(
    'lets a member load while the witness decides (seed %i)',
    { tags: ['long'] },
    async seed => {
      expect((await runSeed(seed, { knobs: { witness: true } })).violation).toBeUndefined()
    }
  )

  it('replays a seed event by event', { tags: ['long'] }, async () => {
    const first = await runSeed(1)
    const second = await runSeed(1)
    expect(second.traceHash).toBe(first.traceHash)
    expect(second.steps).toBe(first.steps)
    expect(first.calls).toBeGreaterThan(50)
    const traceOf = async (seed: number) => (await runSeed(seed, { knobs: NO_KNOBS })).traceHash
    expect(await traceOf(2)).not.toBe(await traceOf(1))
  })
})

/** Plants another reaction to records about the member itself. */
function hearAboutSelf(react: (table: MemberTable, record: MemberFields, nowMs: number) => void): void {
  const { mergeReceived } = MemberTable.prototype
  plant(MemberTable.prototype, 'mergeReceived', function (this: MemberTable, sender, records, nowMs) {
    for (const record of records) if (record.id === this.self.id) react(this, record, nowMs)
    const recordsOfOthers = records.filter(record => record.id !== this.self.id)
    return mergeReceived.call(this, sender, recordsOfOthers, nowMs)
  })
}

describe('the checkers find', { tags: ['long'] }, () => {
  it('a primary that forgets its running loads', async () => {
    plant(SingleFlight.prototype, 'openLoad', () => undefined)
    await expectFound(/^one origin call/, { slowOrigin: true, deletes: true })
  })

  it('a load that is stored although the key was deleted meanwhile', async () => {
    plant(SingleFlight.prototype, 'fence', () => {})
    await expectFound(/^(no stale read|versions rise)/, { slowOrigin: true, deletes: true })
  })

  it('a verifier that does not wait for an invalidation in flight', async () => {
    const { shadow } = Verifier.prototype
    plant(Verifier.prototype, 'shadow', function (this: Verifier, read, load) {
      shadow.call(this, { ...read, definition: { ...read.definition, verifyGraceMs: 1 } }, load)
    })
    await expectFound(/^a mismatch is certain/, { modes: true })
  })

  it('a cache that answers although it is off', async () => {
    plant(BypassingReader.prototype, 'value', CacheReader.prototype.value)
    await expectFound(/^a mode bypasses the cache/, { modes: true })
  })

  it('a member that misses a switch of the mode', async () => {
    const { answer } = RpcServer.prototype
    plant(RpcServer.prototype, 'answer', function (this: RpcServer, type, reply) {
      answer.call(this, type, (type === 'modes' ? () => ({ type: 'modesMerged', modes: [] }) : reply) as never)
    })
    await expectFound(/^members agree on the mode/, { modes: true })
  })

  it('a member that takes the rows of the others for expired while they run', async () => {
    plant(RowWatcher.prototype, 'renewedAtMs', () => undefined)
    await expectFound(/^one side serves/, { witness: true, split: true, longSplits: true, sets: true })
  })

  it('a serving side that builds on the leftover of a member that was leaving', async () => {
    plant(RecentLosses.prototype, 'isLeftover', () => false)
    const moves = { rolling: true, splitsInMoves: true }
    await expectFound(/^nothing unseen is replaced/, { ...moves, witness: true, members: 5, shop: true })
  })

  it('a mesh that loses its quorum with the witness', async () => {
    const { isEnough } = VoterMajority.prototype
    plant(VoterMajority.prototype, 'isEnough', function (this: VoterMajority, ...counts) {
      return this.poller.isCurrent && isEnough.apply(this, counts)
    })
    await expectFound(/^a whole mesh serves/, { witness: true, witnessFaults: true })
  })

  it('a smaller side that answers from its own records', async () => {
    plant(Topology.prototype, 'isQuorumConfirmed', () => true)
    plant(Topology.prototype, 'hasQuorum', () => true)
    await expectFound(/^the smaller side refuses/, { minMembers: true, split: true, longSplits: true })
  })

  it('a clock that gives the same version twice', async () => {
    plant(MeshClock.prototype, 'stamp', () => 4_096_000)
    await expectFound(/^versions rise/, { sets: true, copies: true })
  })

  it('a member that never refutes its own death', async () => {
    hearAboutSelf(() => {})
    await expectFound(/^views converge/, { split: true, pause: true })
  })

  it('a member that accepts its own death', async () => {
    hearAboutSelf((table, record, nowMs) => {
      if (record.status === 'dead') table.declareDead(record.id, nowMs)
    })
    await expectFound(/^a member sees itself/, { split: true, pause: true })
  })

  it('a member that refutes its death without a higher incarnation', async () => {
    const { publishSelf } = MemberTable.prototype
    plant(MemberTable.prototype, 'publishSelf', function (this: MemberTable, self) {
      publishSelf.call(this, { ...self, incarnation: this.self.incarnation })
    })
    await expectFound(/^views converge/, { split: true, pause: true })
  })

  it('a member that stops before it has said goodbye', async () => {
    plant(Membership.prototype, 'leave', function (this: Membership) {
      return this.stop().then(() => new Promise(() => {}))
    })
    await expectFound(/^(no suspicion after a leave|views converge)/, {
      leave: true,
      rolling: true,
      members: 4,
      pressure: true
    })
  })

  it('members that never declare anybody dead', async () => {
    plant(MemberTable.prototype, 'declareDead', () => {})
    await expectFound(/^views converge/, { powerLoss: true, members: 4, hosts: 2 })
  })

  it('a reply that never reaches its caller', async () => {
    const { reply } = RpcClient.prototype
    plant(RpcClient.prototype, 'reply', function (this: RpcClient, peer, call, answer) {
      if (answer.type !== 'loaded') reply.call(this, peer, call, answer)
    })
    await expectFound(/^(everything settles|reads end in time)/, { pressure: true, many: true, deletes: true })
  })

  it('a primary that makes a repeated write twice', async () => {
    plant(DedupTable.prototype, 'replyTo', () => undefined)
    await expectFound(/^no add twice/, { counts: true, lostLinks: true, pause: true, oneWay: true })
  })

  it('an add that is acknowledged but not counted', async () => {
    const { apply } = Primary.prototype
    let adds = 0
    plant(Primary.prototype, 'apply', function (this: Primary, change) {
      const lost = change.type === 'add' && ++adds % 10 === 0
      return apply.call(this, lost ? { ...change, by: 0 } : change)
    })
    await expectFound(/^no add lost/, { counts: true })
  })

  it('a command that is acknowledged but not made, while members join and leave', async () => {
    const { apply } = Primary.prototype
    let commands = 0
    plant(Primary.prototype, 'apply', function (this: Primary, change) {
      const lost = change.type === 'apply' && change.command === 'INCR' && ++commands % 10 === 0
      return apply.call(this, lost ? { ...change, command: 'INCRBY', arguments: [Buffer.from('0')] } : change)
    })
    await expectFound(/^no add lost/, { counts: true, commands: true, leave: true, rolling: true })
  })

  it('a new primary that ignores the tokens of the previous one', async () => {
    plant(MovedWrites.prototype, 'stampsOf', () => [])
    await expectFound(/^no origin write is lost/, { originWrites: true, leave: true, rolling: true })
  })

  it('a load that does not wait for a queued write', async () => {
    plant(WriteBehind.prototype, 'whenWritten', () => undefined)
    await expectFound(/^no origin write is lost/, { originWrites: true })
  })

  it('a `compareAndSet` that succeeds for every caller', async () => {
    const { apply } = Primary.prototype
    plant(Primary.prototype, 'apply', function (this: Primary, change) {
      if (change.type !== 'compareAndSet') return apply.call(this, change)
      const reply = apply.call(this, { ...change, type: 'write' })
      return reply.type === 'written' ? { ...reply, type: 'compared', done: true } : reply
    })
    await expectFound(/^one compare wins/, { compares: true })
  })

  it('a clear that removes no records', async () => {
    plant(Store.prototype, 'addRangeTombstone', () => {})
    await expectFound(/^no stale read/, { clears: true, sets: true })
  })

  it('a `keys()` that leaves out a key', async () => {
    const { keysIn } = Store.prototype
    plant(Store.prototype, 'keysIn', function* (this: Store, ...where) {
      for (const key of keysIn.apply(this, where)) if (key !== 'sk3') yield key
    })
    await expectFound(/^no key missed/, { clears: true, sets: true })
  })
})
