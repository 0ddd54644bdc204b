/**
 * Shows each excuse of the default histories its symptom: once with its faults, and then with one of them missing. Only
 * the first may pass.
 */
import { readFileSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import type { StoredRecord } from '../../../lib/store/record.ts'
import type { Store } from '../../../lib/store/store.ts'
import { type Checker, type ClientCall, type MeshHistory, type StoredKey, Violation } from '../checkers/checker.ts'
import { oneCompareWins } from '../checkers/compares.ts'
import { noStaleReads } from '../checkers/freshness.ts'
import { liveness } from '../checkers/liveness.ts'
import { oneSideServes, smallerSideRefuses } from '../checkers/quorum.ts'
import { reachableValuesAreRead } from '../checkers/reachable-values.ts'
import { allBackupsExist } from '../checkers/replica-count.ts'
import { backupsGoForward, readsGoForward } from '../checkers/sessions.ts'
import { shopKeepsAll } from '../checkers/shop.ts'
import { versionsRise } from '../checkers/versions.ts'
import { EXCUSES, type ExcuseName, Excuses } from '../excuses.ts'
import { NO_KNOBS } from '../knobs.ts'
import { Limitations } from './limitations.ts'
import { Losses } from './losses.ts'

const HOLDER = 1

interface Circumstances {
  readonly isWhole?: boolean
  readonly isOneSplit?: boolean
  readonly couldReach?: boolean
  readonly hasLaterChange?: boolean
  readonly unreachable?: number
  readonly holders?: readonly number[]
  readonly silentMs?: number
  readonly hasPacketLoss?: boolean
  readonly hasQuorum?: boolean
  readonly hasShortTombstones?: boolean
}

/** A mesh that was in sync from 3 s to 10 s. */
class InventedHistory {
  readonly excuses = new Excuses()
  readonly losses = new Losses()
  readonly limitations: Limitations
  readonly history: MeshHistory = {
    nowMs: () => 60_000,
    stableSinceMs: () => 0,
    lateUntilMs: () => 0,
    lastSeparatedMs: () => 0,
    lastDisturbedMs: () => 0,
    liveCount: () => 3,
    losses: this.losses
  }

  constructor(given: Circumstances = {}) {
    const { isWhole = true, isOneSplit = true, couldReach = true, holders = [HOLDER] } = given
    const { hasQuorum = false, hasShortTombstones = false } = given
    const paths = {
      wasWhole: () => isWhole,
      mostUnreachable: () => given.unreachable ?? 0,
      wasOneCleanSplit: () => isOneSplit,
      couldReach: () => couldReach
    }
    const { excuses, losses } = this
    losses.sample(10_000, 0, 3)
    this.limitations = new Limitations({
      excuses,
      losses,
      paths,
      holdersOf: () => holders,
      hasCopiedUpTo: () => given.hasLaterChange === true,
      primarySilentMs: () => given.silentMs ?? 0,
      hasPacketLoss: given.hasPacketLoss === true,
      hasQuorum,
      hasShortTombstones
    })
  }

  /** Reports a call of member 0 on key k, which takes 10 ms by default. */
  call(checker: Checker, beganMs: number, fields: Partial<ClientCall> & Pick<ClientCall, 'kind' | 'cache'>): void {
    const call = { key: 'k', member: 0, beganMs, endedMs: beganMs + 10, acks: 1, backups: 1, ...fields }
    checker.callBegan?.(call)
    for (const each of [this.limitations, checker]) each.callEnded?.(call)
  }

  hang(fromMs: number, toMs: number, { withClocks = false, isReplica = true } = {}): void {
    this.losses.hangBegan({ member: HOLDER, fromMs, withClocks, wasReplicaOf: () => isReplica })
    this.losses.hangEnded(toMs, HOLDER)
  }
}

/** `play` must pass with `faults` by this excuse alone, and fail with each of the changes in `fewer`. */
function excuseTest<Faults extends object>(
  name: ExcuseName,
  faults: Faults,
  fewer: readonly Partial<Faults>[],
  play: (faults: Faults) => InventedHistory
): void {
  it(name, () => {
    expect([...play(faults).excuses.used]).toEqual([name])
    for (const change of fewer) expect(() => play({ ...faults, ...change }), JSON.stringify(change)).toThrow(Violation)
  })
}

it('each excuse cites a section of the known limitations', () => {
  const page = readFileSync(new URL('../../../lib/docs/reference/known-limitations.md', import.meta.url), 'utf8')
  for (const { section } of Object.values(EXCUSES)) expect(page).toContain(`\n## ${section}\n`)
})

describe('a failed read of a reachable value', () => {
  function failRead(h: InventedHistory, minMembers = false, isPrimary = false): InventedHistory {
    const paths = { openSinceMs: () => 0, lastWithMs: () => Number.POSITIVE_INFINITY }
    const knobs = { members: 3, minMembers, witness: false }
    const holdersOf = (_: unknown, only?: string) => (isPrimary && only === 'backups' ? [] : [HOLDER])
    const checker = reachableValuesAreRead(paths, h.losses, h.limitations, holdersOf, knobs)
    h.call(checker, 70_000, { kind: 'get', cache: 'plain', failed: 'ERR_MESH_TIMEOUT' })
    return h
  }

  excuseTest(
    'the holders have just rejoined their quorum',
    { member: HOLDER, atMs: 11_000 },
    [{ member: 2 }, { atMs: 10_000 }],
    ({ member, atMs }) => {
      const h = new InventedHistory()
      h.limitations.quorumRegained(member, atMs)
      return failRead(h, true)
    }
  )

  excuseTest(
    'the primary has just rejoined its quorum, and a path is broken',
    { member: HOLDER, atMs: 11_000, unreachable: 1 },
    [{ member: 2 }, { atMs: 10_000 }, { unreachable: 0 }],
    ({ member, atMs, unreachable }) => {
      const h = new InventedHistory({ unreachable })
      h.limitations.quorumRegained(member, atMs)
      return failRead(h, true, true)
    }
  )

  excuseTest(
    'overloaded without a confirmed quorum',
    { hasQuorum: true, isWhole: false, overloadMs: 69_000 },
    [{ hasQuorum: false }, { isWhole: true }, { overloadMs: 71_000 }],
    faults => {
      const h = new InventedHistory(faults)
      h.losses.overloadBegan(faults.overloadMs, HOLDER)
      return failRead(h, faults.hasQuorum)
    }
  )

  excuseTest(
    'an overloaded reader meets a silent member',
    { overloaded: 0, powerLostMs: 68_000 },
    [{ overloaded: HOLDER }, { powerLostMs: 5_000 }],
    ({ overloaded, powerLostMs }) => {
      const h = new InventedHistory()
      h.losses.overloadBegan(69_000, overloaded)
      h.losses.hostLost(powerLostMs, 1, 3)
      return failRead(h)
    }
  )
})

describe('a read that takes 9 s', () => {
  excuseTest(
    'an overloaded reader meets a silent member',
    { isWhole: false, overloadEndMs: 28_000 },
    [{ isWhole: true }, { overloadEndMs: 20_200 }],
    faults => {
      const h = new InventedHistory(faults)
      h.losses.overloadBegan(19_000, 0)
      h.losses.separationEnded(faults.overloadEndMs)
      const checker = liveness(h.history, { openSinceMs: () => 0 }, h.limitations, {
        slowLoops: true,
        powerLoss: false
      })
      h.call(checker, 20_000, { kind: 'get', cache: 'loaded', endedMs: 29_000 })
      return h
    }
  )
})

describe.each(['a stale read', 'a second winner', 'an older record'] as const)('%s', symptom => {
  const SYMPTOMS = {
    'a stale read': (h: InventedHistory, backups: number): void => {
      const checker = noStaleReads(h.history, h.limitations, { backups, loss: false })
      for (const wrote of [1, 2]) h.call(checker, 8_000 + 100 * wrote, { kind: 'set', cache: 'plain', wrote, backups })
      h.call(checker, 20_000, { kind: 'get', cache: 'plain', value: 1 })
    },
    'a second winner': (h: InventedHistory, backups: number): void => {
      const checker = oneCompareWins(h.history, h.limitations, { loss: false })
      for (const atMs of [8_000, 20_000])
        h.call(checker, atMs, { kind: 'compareAndSet', cache: 'guarded', expected: 'a', version: `${atMs}`, backups })
    },
    'an older record': (h: InventedHistory, backups: number): void => {
      const checker = versionsRise(h.history, h.limitations, () => ({ evicted: 0, nowMs: 0 }))
      const record = (stamp: number) => ({ stamp, backups, expiresAtMs: 1, bytes: new Uint8Array() }) as StoredRecord
      checker.written({} as Store, record(2), record(1))
    }
  }

  excuseTest(
    'files bring back a value without backups',
    { backups: 0, hasRestored: true, startMs: 15_000 },
    [{ backups: 1 }, { hasRestored: false }, { startMs: 1_000 }],
    ({ backups, hasRestored, startMs }) => {
      const h = new InventedHistory()
      h.losses.memberStarted(startMs, () => hasRestored)
      SYMPTOMS[symptom](h, backups)
      return h
    }
  )
})

describe('a loaded value that has been invalidated', () => {
  excuseTest(
    'a retransmission silences the primary',
    { hasPacketLoss: true, silentMs: 5_000, slowFromMs: 19_700, slowReader: 0, writer: 2, readMs: 20_100 },
    [
      { hasPacketLoss: false },
      { silentMs: 100 },
      { slowFromMs: 19_800 },
      { slowReader: 1 },
      { writer: 0 },
      { readMs: 22_000 }
    ],
    faults => {
      const h = new InventedHistory(faults)
      const checker = noStaleReads(h.history, h.limitations, { backups: 1, loss: faults.hasPacketLoss })
      const read = { kind: 'get', cache: 'loaded', value: 1 } as const
      h.call(checker, faults.slowFromMs, { ...read, member: faults.slowReader, endedMs: 19_900 })
      h.call(checker, 20_000, { kind: 'delete', cache: 'loaded', wrote: 2, member: faults.writer })
      h.call(checker, faults.readMs, read)
      return h
    }
  )
})

describe('an older version than its reader has seen', () => {
  excuseTest(
    'the previous primary is late',
    { readMs: 21_600, holders: [HOLDER], isCopy: false },
    [{ readMs: 21_400 }, { readMs: 22_300 }, { holders: [HOLDER, 2] }, { holders: [2] }, { isCopy: true }],
    faults => {
      const h = new InventedHistory(faults)
      const checker = readsGoForward(h.history, h.limitations, { pressure: false })
      h.call(checker, 19_980, { kind: 'set', cache: 'copied', version: 'b', acks: 0 })
      h.hang(20_000, 22_200)
      h.call(checker, faults.readMs, { kind: 'get', cache: 'copied', version: 'a', isCopy: faults.isCopy })
      return h
    }
  )

  excuseTest(
    'a backup from an earlier split answers',
    { couldReach: false, isOneSplit: false, hasLaterChange: true },
    [{ couldReach: true }, { isOneSplit: true }, { hasLaterChange: false }],
    faults => {
      const h = new InventedHistory(faults)
      const checker = backupsGoForward(h.losses, h.limitations)
      h.call(checker, 20_000, { kind: 'get', cache: 'safe', version: 'b' })
      h.call(checker, 25_000, { kind: 'get', cache: 'safe', version: 'a', isCopy: true })
      return h
    }
  )
})

describe('a cart that has lost a confirmed update', () => {
  const HANG = { isReplica: true, hangFromMs: 20_000, lostMs: 22_000, laterMs: 25_100 }
  const SMALLER_HANGS = [{ isReplica: false }, { hangFromMs: 23_000, lostMs: 24_000 }, { lostMs: 18_000 }]

  /** A replica hangs until 25 s. The cart has only the later of two updates. */
  function loseUpdate(faults: typeof HANG & Circumstances & { readonly withClocks: boolean }): InventedHistory {
    const h = new InventedHistory(faults)
    const paths = { splits: [], wasOneCleanSplit: () => true }
    const checker = shopKeepsAll(h.history, paths, h.limitations, NO_KNOBS)
    checker.viewChanged?.({ member: 'member-0', isReady: true, view: ['member-0', 'member-1'] })
    h.hang(faults.hangFromMs, 25_000, faults)
    h.call(checker, faults.lostMs, { kind: 'update', cache: 'carts', wrote: 1 })
    h.call(checker, faults.laterMs, { kind: 'update', cache: 'carts', wrote: 2 })
    const state = { views: new Map(), live: [], suspects: new Map(), pendingCalls: 0, readsBeganMs: 0, finalReads: [] }
    checker.settled?.({ ...state, shopValues: [{ cache: 'carts', key: 'k', member: 0, value: [2] }] })
    return h
  }

  excuseTest(
    'a replica resumes with its clocks',
    { ...HANG, withClocks: true },
    [...SMALLER_HANGS, { withClocks: false }, { laterMs: 31_000 }],
    loseUpdate
  )

  excuseTest(
    'a replica resumes in a second fault',
    { ...HANG, withClocks: false, unreachable: 2 },
    [...SMALLER_HANGS, { unreachable: 1 }, { laterMs: 24_000 }],
    loseUpdate
  )
})

describe('a backup that lacks a record', () => {
  excuseTest(
    'a clear expires in a split',
    { hasShortTombstones: true, splitMs: 15_000, healMs: 29_000, clearedKey: 'k', setMs: 18_000 },
    [{ hasShortTombstones: false }, { splitMs: 21_000 }, { healMs: 25_000 }, { clearedKey: 'j' }, { setMs: 31_000 }],
    faults => {
      const h = new InventedHistory(faults)
      h.losses.separationBegan(faults.splitMs)
      h.losses.separationEnded(faults.healMs)
      h.losses.sample(40_000, faults.healMs, 3)
      h.call({}, faults.setMs, { kind: 'set', cache: 'plain' })
      h.call({}, 20_000, { kind: 'delete', cache: 'plain', key: faults.clearedKey, isClear: true })
      const records = new Map([['a', { kind: 'value', backups: 1 } as StoredRecord]])
      const storedKeys: StoredKey[] = [{ cache: 'plain', key: 'k', ranking: ['a', 'b'], records }]
      allBackupsExist(NO_KNOBS, key => h.limitations.hasForgottenClear(key)).recordsSettled?.({ storedKeys })
      return h
    }
  )

  excuseTest(
    'a clear expires in a split',
    { firstAskedMs: 18_000, secondAskedMs: 32_000 },
    [{ firstAskedMs: 31_000 }, { secondAskedMs: 34_000 }],
    ({ firstAskedMs, secondAskedMs }) => {
      const h = new InventedHistory({ hasShortTombstones: true })
      h.losses.separationBegan(15_000)
      h.losses.separationEnded(32_000)
      h.losses.sample(40_000, 32_000, 3)
      h.call({}, 20_000, { kind: 'delete', cache: 'loaded', key: 'k', isClear: true })
      h.limitations.originCallEnded({ key: 'k', askedMs: firstAskedMs, endedMs: 33_000 })
      h.limitations.originCallEnded({ key: 'k', askedMs: secondAskedMs, endedMs: 35_000 })
      const records = new Map([['a', { kind: 'value', backups: 1 } as StoredRecord]])
      const storedKeys: StoredKey[] = [{ cache: 'loaded', key: 'k', ranking: ['a', 'b'], records }]
      allBackupsExist(NO_KNOBS, key => h.limitations.hasForgottenClear(key)).recordsSettled?.({ storedKeys })
      return h
    }
  )
})

describe('a side without a quorum', () => {
  excuseTest(
    'the larger side has lost the witness too',
    { lostWitness: [0, 1] },
    [{ lostWitness: [0] }, { lostWitness: [2] }],
    ({ lostWitness }) => {
      const h = new InventedHistory()
      const sideOf = (member: number): number[] => (member < 2 ? [0, 1] : [2])
      const apartSinceMs = (one: number, other: number): number => (one === other ? 60_000 : 10_000)
      const faults = { hasHit: (member: number) => lostWitness.includes(member) }
      const checker = oneSideServes({ apartSinceMs, sideOf, openSinceMs: () => 0 }, h.losses, faults, h.excuses)
      for (const member of [0, 2]) h.call(checker, 25_000, { kind: 'set', cache: 'plain', member })
      return h
    }
  )

  it('may resolve a `waitForBackups` only in an overloaded member, and no other call', () => {
    const serve = (kind: ClientCall['kind'], overloaded: number) => (): void => {
      const h = new InventedHistory()
      h.losses.overloadBegan(10_000, overloaded)
      const checker = smallerSideRefuses({ lastWithMs: () => 10_000, openSinceMs: () => 0 }, h.losses, NO_KNOBS)
      h.call(checker, 15_000, { kind, cache: 'copied' })
    }
    serve('waitForBackups', 0)()
    expect(serve('waitForBackups', 1)).toThrow(/^the smaller side refuses/)
    expect(serve('set', 0)).toThrow(/^the smaller side refuses/)
  })
})
