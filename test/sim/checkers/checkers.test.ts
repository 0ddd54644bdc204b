/**
 * Shows invented histories to the checkers: wrong ones, and right ones that look alike. So each exception of a checker
 * has an example. `sim.test.ts` and `partition.test.ts` prove that the checkers find bugs of the mesh itself.
 */
import { describe, expect, it } from 'vitest'
import type { StoredRecord } from '../../../lib/store/record.ts'
import { Losses } from '../default/losses.ts'
import { ackedWritesSurvive } from './acked-writes.ts'
import {
  type Checker,
  type ClientCall,
  type MeshHistory,
  type OriginCall,
  type StoredKey,
  Violation
} from './checker.ts'
import { copyingEnds } from './copying-ends.ts'
import { deletesStay } from './deletes.ts'
import { FreshReads, type Source } from './fresh-reads.ts'
import { noStaleReads } from './freshness.ts'
import { joinsAndLeavesLoseNothing } from './joins-and-leaves.ts'
import { loadCheckers } from './loads.ts'
import { membershipIsCorrect } from './membership.ts'
import { memoryIsBounded } from './memory.ts'
import { movedKeysAreNotLoaded } from './moved-keys.ts'
import { allBackupsExist } from './replica-count.ts'
import { replicasConverge } from './replicas-converge.ts'
import { readsGoForward } from './sessions.ts'
import { oneOriginCall } from './single-load.ts'

const ROOMY = { pressure: false, longSplits: false, loss: false }
/** `limitations.test.ts` covers these. */
const NO_LIMITATIONS = {
  mayComeFromFiles: () => false,
  reusesLocalLoad: () => false,
  isPreviousPrimaryLate: () => false
}

/** A mesh whose faults a test decides. Time passes only with `at`. */
class FakeMesh {
  readonly losses = new Losses()
  nowMs = 0
  stableSinceMs = 0
  lastSeparatedMs = 0
  readonly history: MeshHistory = {
    nowMs: () => this.nowMs,
    stableSinceMs: () => this.stableSinceMs,
    lateUntilMs: () => 0,
    lastSeparatedMs: () => this.lastSeparatedMs,
    lastDisturbedMs: () => this.stableSinceMs,
    liveCount: () => 3,
    losses: this.losses
  }

  at(ms: number): this {
    this.nowMs = ms
    this.losses.sample(ms, this.stableSinceMs, 3)
    return this
  }

  loseMember(): void {
    this.losses.memberLost(this.nowMs)
    this.stableSinceMs = this.nowMs
  }

  split(largerSide?: ReadonlySet<number>): void {
    this.losses.separationBegan(this.nowMs, largerSide)
    this.stableSinceMs = Number.POSITIVE_INFINITY
    this.lastSeparatedMs = Number.POSITIVE_INFINITY
  }

  heal(): void {
    this.losses.separationEnded(this.nowMs)
    this.stableSinceMs = this.nowMs
    this.lastSeparatedMs = this.nowMs
  }
}

type CallFields = Partial<ClientCall> & Pick<ClientCall, 'kind' | 'cache'>

/** Reports a call of member 0 on key k that took 10 ms and has just completed. */
function endCall(mesh: FakeMesh, checker: Checker, fields: CallFields): void {
  const call: ClientCall = {
    key: 'k',
    member: 0,
    beganMs: mesh.nowMs - 10,
    endedMs: mesh.nowMs,
    acks: 1,
    backups: 1,
    ...fields
  }
  checker.callBegan?.(call)
  checker.callEnded?.(call)
}

function readAtEnd(checker: Checker, read: { cache: string; value?: number; version?: string }): void {
  const state = { views: new Map(), suspects: new Map(), live: [], pendingCalls: 0, readsBeganMs: 0, shopValues: [] }
  checker.settled?.({ ...state, finalReads: [{ member: 1, key: 'k', ...read }] })
}

describe('the checker of acknowledged writes', () => {
  const afterWrite = (acks: 0 | 1 | 'all' = 1): { mesh: FakeMesh; checker: Checker } => {
    const mesh = new FakeMesh().at(5_000)
    const checker = ackedWritesSurvive(mesh.history, ROOMY)
    endCall(mesh, checker, { kind: 'set', cache: 'safe', wrote: 1, version: 'b', acks })
    return { mesh, checker }
  }

  it('objects to an older version and to a miss after one lost member', () => {
    for (const read of [{ value: 0, version: 'a' }, {}]) {
      const { mesh, checker } = afterWrite()
      mesh.at(5_100).loseMember()
      mesh.at(20_000)
      expect(() => readAtEnd(checker, { cache: 'safe', ...read })).toThrow(/^acked writes survive/)
    }
  })

  it('objects to a read in a stable view before the end of the run', () => {
    const { mesh, checker } = afterWrite()
    mesh.at(5_100).loseMember()
    mesh.at(6_000)
    expect(() => endCall(mesh, checker, { kind: 'get', cache: 'safe' })).toThrow(/^acked writes survive/)
  })

  it('allows a newer version, and a miss after two members were lost at once', () => {
    const newer = afterWrite()
    newer.mesh.at(20_000)
    readAtEnd(newer.checker, { cache: 'safe', value: 2, version: 'c' })
    const lostTwice = afterWrite()
    lostTwice.mesh.at(5_100).loseMember()
    lostTwice.mesh.at(5_200).loseMember()
    lostTwice.mesh.at(20_000)
    readAtEnd(lostTwice.checker, { cache: 'safe' })
  })

  it('expects a write to outlive a second loss after the first one was repaired', () => {
    const { mesh, checker } = afterWrite()
    mesh.at(5_100).loseMember()
    for (let ms = 6_000; ms < 12_000; ms += 100) mesh.at(ms)
    mesh.loseMember()
    mesh.at(20_000)
    expect(() => readAtEnd(checker, { cache: 'safe' })).toThrow(/^acked writes survive/)
  })

  it('counts no backup for a write that completed before its member knew another one', () => {
    const readAfterLoss = (view: readonly string[]): void => {
      const mesh = new FakeMesh().at(5_000)
      const checker = ackedWritesSurvive(mesh.history, ROOMY)
      checker.memberStarts?.('member-0')
      checker.viewChanged?.({ member: 'member-0', isReady: true, view })
      endCall(mesh.at(5_005), checker, { kind: 'set', cache: 'safe', wrote: 1, version: 'b', acks: 'all' })
      mesh.at(5_100).loseMember()
      readAtEnd(checker, { cache: 'safe' })
    }
    readAfterLoss(['member-0'])
    expect(() => readAfterLoss(['member-0', 'member-1'])).toThrow(/^acked writes survive/)
  })

  it('counts the backups that a later waitForBackups has waited for', () => {
    const { mesh, checker } = afterWrite(0)
    mesh.at(5_100)
    endCall(mesh, checker, { kind: 'waitForBackups', cache: 'safe' })
    mesh.at(5_200).loseMember()
    expect(() => readAtEnd(checker, { cache: 'safe' })).toThrow(/^acked writes survive/)
    const unflushed = afterWrite(0)
    unflushed.mesh.at(5_200).loseMember()
    readAtEnd(unflushed.checker, { cache: 'safe' })
  })

  it('ignores the waitForBackups of a process that has replaced the caller', () => {
    const { mesh, checker } = afterWrite(0)
    mesh.at(5_100).loseMember()
    checker.memberDied?.(0)
    mesh.at(5_200)
    endCall(mesh, checker, { kind: 'waitForBackups', cache: 'safe' })
    readAtEnd(checker, { cache: 'safe' })
  })

  it('allows a miss if the key was deleted after the write, but not before it', () => {
    const deleted = afterWrite()
    deleted.mesh.at(6_000)
    endCall(deleted.mesh, deleted.checker, { kind: 'delete', cache: 'safe' })
    readAtEnd(deleted.checker, { cache: 'safe' })
    const mesh = new FakeMesh().at(4_000)
    const checker = ackedWritesSurvive(mesh.history, ROOMY)
    endCall(mesh, checker, { kind: 'delete', cache: 'safe' })
    mesh.at(5_000)
    endCall(mesh, checker, { kind: 'set', cache: 'safe', wrote: 1, version: 'b' })
    mesh.at(20_000)
    expect(() => readAtEnd(checker, { cache: 'safe' })).toThrow(/^acked writes survive/)
  })
})

describe('the checker of deletes', () => {
  const afterSet = (knobs = ROOMY): { mesh: FakeMesh; checker: Checker } => {
    const mesh = new FakeMesh().at(5_000)
    const checker = deletesStay(mesh.history, knobs)
    endCall(mesh, checker, { kind: 'set', cache: 'plain', wrote: 1, version: 'a' })
    mesh.at(9_000)
    return { mesh, checker }
  }

  it('objects to an older value, even if the delete was made in a split', () => {
    const { mesh, checker } = afterSet()
    mesh.split()
    mesh.at(10_000)
    endCall(mesh, checker, { kind: 'delete', cache: 'plain' })
    mesh.at(11_000).heal()
    mesh.at(20_000)
    expect(() => readAtEnd(checker, { cache: 'plain', value: 1 })).toThrow(/^deletes stay deleted/)
  })

  it('objects to a read in a stable view, also from a near copy', () => {
    const { mesh, checker } = afterSet()
    endCall(mesh, checker, { kind: 'delete', cache: 'plain' })
    mesh.at(20_000)
    const read = { kind: 'get', cache: 'plain', value: 1 } as const
    expect(() => endCall(mesh, checker, { ...read, isNear: true })).toThrow(/^deletes stay deleted/)
    expect(() => endCall(mesh, checker, read)).toThrow(/^deletes stay deleted/)
  })

  it('allows a value that was written after the delete or just before it', () => {
    const { mesh, checker } = afterSet()
    endCall(mesh, checker, { kind: 'delete', cache: 'plain' })
    endCall(mesh, checker, { kind: 'set', cache: 'plain', wrote: 2, version: 'c' })
    readAtEnd(checker, { cache: 'plain', value: 2 })
    const quickMesh = new FakeMesh().at(5_000)
    const quickChecker = deletesStay(quickMesh.history, ROOMY)
    endCall(quickMesh, quickChecker, { kind: 'set', cache: 'plain', wrote: 1, version: 'a' })
    quickMesh.at(5_100)
    endCall(quickMesh, quickChecker, { kind: 'delete', cache: 'plain' })
    readAtEnd(quickChecker, { cache: 'plain', value: 1 })
  })

  it('ignores a delete of the smaller side after a split that outlasts tombstones', () => {
    for (const [member, isJudged] of [
      [0, true],
      [2, false]
    ] as const) {
      const { mesh, checker } = afterSet({ ...ROOMY, longSplits: true })
      mesh.split(new Set([0, 1]))
      mesh.at(10_000)
      endCall(mesh, checker, { kind: 'delete', cache: 'plain', member })
      mesh.at(25_000).heal()
      mesh.at(40_000)
      const readOldValue = (): void => readAtEnd(checker, { cache: 'plain', value: 1 })
      if (isJudged) expect(readOldValue).toThrow(/^deletes stay deleted/)
      else readOldValue()
    }
  })

  it('allows an older value if more members were lost in the split than had the delete besides its primary', () => {
    const { mesh, checker } = afterSet()
    mesh.split()
    mesh.at(10_000)
    endCall(mesh, checker, { kind: 'delete', cache: 'plain' })
    mesh.at(10_500).loseMember()
    mesh.at(10_600).loseMember()
    mesh.at(11_000).heal()
    mesh.at(20_000)
    readAtEnd(checker, { cache: 'plain', value: 1 })
  })

  it('allows an older row if its load began just before the delete', () => {
    const { mesh, checker } = afterSet()
    const load = { number: 1, key: 'k', member: 0, isLeased: false, askedMs: 0, endedMs: 0, ok: true, aborted: false }
    checker.originCallEnded?.({ ...load, row: 1, beganMs: 5_000 })
    checker.originCallEnded?.({ ...load, row: 2, beganMs: 8_990 })
    endCall(mesh, checker, { kind: 'delete', cache: 'loaded', wrote: 3 })
    mesh.at(20_000)
    readAtEnd(checker, { cache: 'loaded', value: 2 })
    expect(() => readAtEnd(checker, { cache: 'loaded', value: 1 })).toThrow(/^deletes stay deleted/)
  })
})

describe('the checker of stale reads', () => {
  it('allows a near copy of another member to lag for one lease after keys have moved', () => {
    const mesh = new FakeMesh()
    const checker = noStaleReads(mesh.history, NO_LIMITATIONS, { backups: 0, loss: false })
    mesh.at(5_000).loseMember()
    for (const wrote of [1, 2]) endCall(mesh.at(5_100 + 100 * wrote), checker, { kind: 'set', cache: 'plain', wrote })
    const read = (atMs: number, member: number, isNear: boolean) => (): void =>
      endCall(mesh.at(atMs), checker, { kind: 'get', cache: 'plain', value: 1, member, isNear })
    expect(read(6_000, 1, true)).not.toThrow()
    expect(read(6_000, 1, false)).toThrow(/^no stale read/)
    expect(read(6_000, 0, true)).toThrow(/^no stale read/)
    expect(read(7_100, 1, true)).toThrow(/^no stale read/)
  })
})

describe('the checker of fresh reads', () => {
  const GET = { name: 'k', what: 'a get', source: 'other' } as const

  /** Value 1 is outdated by a change that resolves at 1,000 ms. */
  function afterChange() {
    const clock = { ms: 1_000 }
    const fresh = new FreshReads(() => clock.ms)
    fresh.exists(1)
    const { order } = fresh.now()
    const during = fresh.now()
    fresh.changed(['k'], { what: 'a delete', order })
    const readAt = (ms: number, value = 1, source: Source = 'near copy') => {
      clock.ms = ms
      return () => fresh.read({ ...GET, began: fresh.now(), source }, value)
    }
    return { fresh, during, readAt }
  }

  it('objects in the very millisecond of the change, unless the read began first or the value is new', () => {
    const { fresh, during, readAt } = afterChange()
    expect(readAt(1_000)).toThrow(/^reads are fresh/)
    expect(readAt(1_000, 2)).not.toThrow()
    expect(() => fresh.read({ ...GET, began: during }, 1)).not.toThrow()
  })

  it('allows only a near copy to lag, by one lease during a fault, and not a lease after it', () => {
    const { fresh, readAt } = afterChange()
    fresh.faultBegan()
    expect(readAt(1_000, 1, 'other')).toThrow(/^reads are fresh/)
    expect(readAt(3_000)).not.toThrow()
    expect(readAt(3_001)).toThrow(/^a copy lags by one lease at most/)
    fresh.faultEnded()
    expect(readAt(5_001)).toThrow(/^reads are fresh/)
  })

  it('takes the result of an update to be as old as its base, but not older than the update itself', () => {
    const { fresh, readAt } = afterChange()
    fresh.derived(2, 1)
    expect(readAt(1_000, 2)).toThrow(/^reads are fresh/)
    fresh.derived(4, 3)
    fresh.changed(['k'], { what: 'an update', order: fresh.now().order, value: 4 })
    fresh.derived(5, 4)
    expect(readAt(1_000, 5)).not.toThrow()
  })

  it('objects to a miss after a write, unless a removal may have followed the write', () => {
    const { fresh } = afterChange()
    const miss = () => fresh.missed({ ...GET, began: fresh.now() })
    const removalResolved = fresh.removalBegan(['k'])
    const { order } = fresh.now()
    removalResolved()
    fresh.changed(['k'], { what: 'a concurrent set', order, value: 2 })
    expect(miss).not.toThrow()
    fresh.changed(['k'], { what: 'a later set', order: fresh.now().order, value: 3 })
    expect(miss).toThrow(/^reads are fresh/)
  })
})

describe('the checkers of stored records', () => {
  const record = (stamp: number, backups = 1): StoredRecord => ({
    namespace: 'n',
    key: 'k',
    partition: 0,
    stamp,
    kind: 'value',
    bytes: new Uint8Array(1),
    expiresAtMs: 1,
    negative: false,
    isForRegions: false,
    regions: 'none',
    backups
  })
  const storedState = (records: Record<string, StoredRecord>): { storedKeys: StoredKey[] } => ({
    storedKeys: [{ cache: 'plain', key: 'k', ranking: ['a', 'b', 'c'], records: new Map(Object.entries(records)) }]
  })

  it('expect the same record at all replicas and no record elsewhere', () => {
    const judge = (records: Record<string, StoredRecord>) => () =>
      replicasConverge(ROOMY).recordsSettled?.(storedState(records))
    judge({ a: record(1), b: record(1) })()
    expect(judge({ a: record(1), b: record(2) })).toThrow(/^replicas converge/)
    expect(judge({ b: record(1) })).toThrow(/^replicas converge/)
    expect(judge({ a: record(1), b: { ...record(1), bytes: new Uint8Array(2) } })).toThrow(/^replicas converge/)
    expect(judge({ a: record(1), b: record(1), c: record(1) })).toThrow(/^only replicas hold/)
  })

  it('expect all backups of a record, or as many as there are members', () => {
    const judge = (records: Record<string, StoredRecord>, knobs = ROOMY) =>
      allBackupsExist(knobs).recordsSettled?.(storedState(records))
    judge({ a: record(1), b: record(1) })
    judge({ a: record(1, 3), b: record(1, 3), c: record(1, 3) })
    judge({ a: record(1) }, { ...ROOMY, pressure: true })
    expect(() => judge({ a: record(1) })).toThrow(/^all backups exist/)
  })

  it('allow the tombstone of an expired value to end earlier at some replicas, if tombstones expire', () => {
    const tombstone = { ...record(1), kind: 'tombstone' } as const
    const judge = (records: Record<string, StoredRecord>, longSplits: boolean) => (): void => {
      for (const checker of [replicasConverge, allBackupsExist])
        checker({ ...ROOMY, longSplits }).recordsSettled?.(storedState(records))
    }
    for (const holder of ['a', 'b']) {
      judge({ [holder]: tombstone }, true)()
      expect(judge({ [holder]: tombstone }, false)).toThrow(Violation)
      expect(judge({ [holder]: record(1) }, true)).toThrow(Violation)
    }
  })

  it('object to a member above its memory limit', () => {
    expect(() => memoryIsBounded().memoryExceeded?.(0, 2, 1)).toThrow(/^memory is bounded/)
  })

  it('expect idle members to exchange no records', () => {
    const countOf = (id: string, transferred: number, syncing = 0) => [{ member: 0, id, transferred, syncing }]
    copyingEnds(ROOMY).idled?.(countOf('a', 3), countOf('a', 3), 1_000)
    copyingEnds(ROOMY).idled?.(countOf('a', 3), countOf('b', 5), 1_000)
    expect(() => copyingEnds(ROOMY).idled?.(countOf('a', 3), countOf('a', 4), 1_000)).toThrow(/^copying ends/)
    expect(() => copyingEnds(ROOMY).idled?.(countOf('a', 3), countOf('a', 3, 1), 1_000)).toThrow(/^copying ends/)
    const shortOfMemory = copyingEnds({ pressure: true })
    shortOfMemory.idled?.(countOf('a', 3), countOf('a', 4), 1_000)
    expect(() => shortOfMemory.idled?.(countOf('a', 4), countOf('a', 5), 1_000)).toThrow(/^copying ends/)
  })
})

describe('the checkers of joins and leaves', () => {
  it('object to a lost write, unless the key was deleted', () => {
    const mesh = new FakeMesh().at(5_000)
    const checker = joinsAndLeavesLoseNothing(mesh.history, ROOMY)
    endCall(mesh, checker, { kind: 'set', cache: 'copied', wrote: 1, version: 'b', acks: 0 })
    mesh.at(6_000)
    endCall(mesh, checker, { kind: 'get', cache: 'copied', value: 1, version: 'b' })
    expect(() => endCall(mesh, checker, { kind: 'get', cache: 'copied' })).toThrow(/^joins and leaves lose nothing/)
    expect(() => readAtEnd(checker, { cache: 'copied', value: 0, version: 'a' })).toThrow(
      /^joins and leaves lose nothing/
    )
    endCall(mesh, checker, { kind: 'delete', cache: 'copied' })
    mesh.at(7_000)
    endCall(mesh, checker, { kind: 'get', cache: 'copied' })
  })

  it('object to a load of a key that is stored', () => {
    const mesh = new FakeMesh().at(5_000)
    const checker = movedKeysAreNotLoaded(mesh.history, ROOMY)
    const load = { number: 1, key: 'k', member: 0, endedMs: 0, ok: false, isLeased: false, aborted: false }
    const beginLoad = (askedMs: number) => () => checker.originCallBegan?.({ ...load, askedMs, beganMs: mesh.nowMs })
    endCall(mesh, checker, { kind: 'get', cache: 'loaded', value: 1 })
    mesh.at(6_000)
    beginLoad(4_000)()
    expect(beginLoad(5_500)).toThrow(/^moved keys are not loaded/)
    endCall(mesh, checker, { kind: 'delete', cache: 'loaded', wrote: 2 })
    beginLoad(5_500)()
  })

  it('object to a member that reads an older version than before', () => {
    const mesh = new FakeMesh().at(5_000)
    const checker = readsGoForward(mesh.history, NO_LIMITATIONS, ROOMY)
    endCall(mesh, checker, { kind: 'set', cache: 'safe', version: 'b' })
    mesh.at(6_000)
    endCall(mesh, checker, { kind: 'get', cache: 'safe', version: 'a', member: 1 })
    expect(() => endCall(mesh, checker, { kind: 'get', cache: 'safe', version: 'a' })).toThrow(/^reads go forward/)
    checker.memberDied?.(0)
    endCall(mesh, checker, { kind: 'get', cache: 'safe', version: 'a' })
  })

  it('allow an older version if its caller knew no other member', () => {
    const mesh = new FakeMesh().at(5_000)
    const checker = readsGoForward(mesh.history, NO_LIMITATIONS, ROOMY)
    endCall(mesh, checker, { kind: 'set', cache: 'safe', version: 'b' })
    mesh.at(6_000)
    checker.memberStarts?.('member-1')
    endCall(mesh, checker, { kind: 'set', cache: 'safe', version: 'a', member: 1 })
    mesh.at(7_000)
    endCall(mesh, checker, { kind: 'get', cache: 'safe', version: 'a' })
    // The caller itself may read an older version too, because others do not have its write yet.
    endCall(mesh, checker, { kind: 'set', cache: 'copied', version: 'b', member: 1 })
    mesh.at(8_000)
    endCall(mesh, checker, { kind: 'get', cache: 'copied', version: 'a', member: 1 })
  })

  /** A separation ends at `healedMs`. Member a leaves at 20,000 and is suspected 50 ms later. */
  const suspectedAfterLeave = (healedMs: number): void => {
    const mesh = new FakeMesh().at(healedMs)
    mesh.heal()
    mesh.at(20_000)
    const checker = membershipIsCorrect(mesh.history)
    checker.memberLeaves?.('a', 20_000)
    checker.memberSuspected?.('a', 'b', 20_050)
  }

  it('object to a suspicion after a leave', () => {
    expect(() => suspectedAfterLeave(14_000)).toThrow(/^no suspicion after a leave/)
  })

  it('allow a suspicion after a leave if a separation has just ended', () => {
    expect(() => suspectedAfterLeave(19_900)).not.toThrow()
  })
})

describe('the checkers of loads', () => {
  const read = { kind: 'get', cache: 'loaded', key: 'k' } as const
  const originCall = (beganMs: number): OriginCall => ({
    number: 1,
    key: 'k',
    member: 1,
    askedMs: beganMs,
    beganMs,
    isLeased: false,
    endedMs: Number.POSITIVE_INFINITY,
    ok: false,
    aborted: false
  })

  it('object to a second load while somebody waits for the first', () => {
    const mesh = new FakeMesh().at(5_000)
    const checker = oneOriginCall(mesh.history, () => true)
    for (const member of [1, 2]) checker.callBegan?.({ ...read, member, beganMs: 5_000 })
    checker.originCallBegan?.(originCall(5_001))
    checker.callEnded?.({ ...read, member: 1, beganMs: 5_000, endedMs: 5_100, failed: 'gave up' })
    expect(() => checker.originCallBegan?.(originCall(5_200))).toThrow(/^one origin call/)
  })

  it('allow a second load only if the member of the first lacked a confirmed quorum then', () => {
    let isQuorumConfirmed = false
    const checker = oneOriginCall(new FakeMesh().at(5_000).history, () => isQuorumConfirmed)
    checker.callBegan?.({ ...read, member: 1, beganMs: 5_000 })
    checker.originCallBegan?.(originCall(5_150))
    isQuorumConfirmed = true
    checker.originCallBegan?.(originCall(5_200))
    isQuorumConfirmed = false
    expect(() => checker.originCallBegan?.(originCall(5_300))).toThrow(/^one origin call/)
  })

  it('allow a second load if nobody waited for the first at some moment', () => {
    const mesh = new FakeMesh().at(5_000)
    const checker = oneOriginCall(mesh.history, () => true)
    checker.callBegan?.({ ...read, member: 1, beganMs: 5_000 })
    checker.originCallBegan?.(originCall(5_001))
    checker.callEnded?.({ ...read, member: 1, beganMs: 5_000, endedMs: 5_100, failed: 'gave up' })
    checker.callBegan?.({ ...read, member: 2, beganMs: 5_101 })
    checker.originCallBegan?.(originCall(5_200))
    expect(() => checker.originCallBegan?.(originCall(5_300))).toThrow(/^one origin call/)
  })

  /** A load is aborted at 1,400, while member 1 waits from 1,200 to 1,600. */
  const abortedWhileAwaited = (askedMs: number, stableSinceMs: number): void => {
    const mesh = new FakeMesh()
    mesh.stableSinceMs = stableSinceMs
    const checkers = loadCheckers(mesh.history, ROOMY)
    const call = { kind: 'get', cache: 'loaded', key: 'k', member: 1, beganMs: 1_200 } as const
    for (const checker of checkers) {
      checker.callBegan?.(call)
      mesh.at(1_400)
      checker.originCallAborted?.({ ...originCall(askedMs), aborted: true })
      mesh.at(1_600)
      checker.callEnded?.({ ...call, endedMs: 1_600 })
    }
  }

  it('object to an abort while a later caller waits', () => {
    expect(() => abortedWhileAwaited(1_150, 1_000)).toThrow(/^not aborted before the last has gone/)
  })

  it('allow an abort if the load may have been requested in an older view', () => {
    expect(() => abortedWhileAwaited(1_050, 1_000)).not.toThrow()
  })
})
