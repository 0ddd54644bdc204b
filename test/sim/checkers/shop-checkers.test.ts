/**
 * Shows invented histories to the checkers of what users notice first. Some break a promise, and others are exceptions
 * that a checker must allow.
 */
import { describe, expect, it } from 'vitest'
import { Losses, type Period } from '../default/losses.ts'
import type { ClientCall, MeshHistory, ShopValue } from './checker.ts'
import { loadersAreEnough } from './cold-reads.ts'
import { reachableValuesAreRead } from './reachable-values.ts'
import { backupsGoForward } from './sessions.ts'
import { shopKeepsAll } from './shop.ts'

const ORIGIN = { failingOrigin: false, downOrigin: false, slowOrigin: false }
/** `limitations.test.ts` covers these. */
const NO_LIMITATIONS = {
  haveJustRejoined: () => false,
  isRejoinedPrimaryCutOff: () => false,
  waitsForOverloadedQuorum: () => false,
  isReaderOverloaded: () => false,
  isBackupOfOtherSide: () => false,
  explainsLoss: () => false
}
const FAILED: ClientCall = {
  kind: 'get',
  cache: 'pages',
  key: 'k',
  member: 0,
  beganMs: 100,
  endedMs: 200,
  failed: 'ERR_MESH_TIMEOUT'
}

describe('the checker of reads with a loader', () => {
  const judge = (call: ClientCall, openSinceMs = 0): void =>
    loadersAreEnough({ openSinceMs: () => openSinceMs }, ORIGIN).callEnded?.(call)

  it('objects to a read that fails because of the mesh', () => {
    expect(() => judge(FAILED)).toThrow(/^a loader is enough/)
  })

  it('allows a failure if the caller gave up or its member was paused', () => {
    judge({ ...FAILED, failed: 'Error: gave up' })
    judge(FAILED, 150)
  })
})

describe('the checker of reachable values', () => {
  const judge = (
    holders: readonly number[],
    openSinceMs: (one: number, other: number) => number,
    isInSync = true,
    { minMembers = false, withMajorityMs = 0 } = {}
  ): void => {
    const paths = { openSinceMs, lastWithMs: () => withMajorityMs }
    const knobs = { members: 3, minMembers, witness: false }
    const checker = reachableValuesAreRead(paths, { wasInSync: () => isInSync }, NO_LIMITATIONS, () => holders, knobs)
    const call: ClientCall = { ...FAILED, cache: 'plain' }
    checker.callBegan?.(call)
    checker.callEnded?.(call)
  }

  it('objects to a failed read if a reachable member had the value', () => {
    expect(() => judge([1], () => 0)).toThrow(/^reachable values are read/)
  })

  it('allows a failure if no reachable member is sure to have the value', () => {
    judge([], () => 0)
    judge([1], (_, other) => (other === 1 ? 150 : 0))
    judge([1], () => 0, false)
  })

  it('allows a failure with `minMembers` only if the holder reaches too few members', () => {
    judge([1], () => 0, true, { minMembers: true, withMajorityMs: 150 })
    expect(() => judge([1], () => 0, true, { minMembers: true, withMajorityMs: 200 })).toThrow(/^reachable values/)
  })
})

describe('the checker of the shop', () => {
  /** Reports a change, perhaps a split, and the value that is read at the end. */
  const judge = (
    cache: 'carts' | 'wishes',
    value: unknown,
    { splits = [], endedMs = 5_000, isClean = true, newcomerMs }: Past = {}
  ): void => {
    const losses = new Losses()
    for (const nowMs of [4_000, 8_000]) losses.sample(nowMs, 0, 3)
    const history = {
      nowMs: () => 30_000,
      stableSinceMs: () => 0,
      liveCount: () => 3,
      losses
    } as unknown as MeshHistory
    const checker = shopKeepsAll(history, { splits, wasOneCleanSplit: () => isClean }, NO_LIMITATIONS, {
      pressure: false,
      longSplits: false,
      minMembers: false,
      witness: false
    })
    const fields = { cache, key: 'k', member: 0 } as const
    checker.callEnded?.({ ...fields, kind: 'update', wrote: 7, acks: 1, backups: 1, beganMs: endedMs - 10, endedMs })
    if (newcomerMs !== undefined) {
      checker.memberStarts?.('member-1')
      checker.callEnded?.({ ...fields, member: 1, kind: 'update', wrote: 8, beganMs: newcomerMs, endedMs: newcomerMs })
    }
    const shopValues: ShopValue[] = [{ ...fields, value }]
    checker.settled?.({
      shopValues,
      views: new Map(),
      live: [],
      suspects: new Map(),
      pendingCalls: 0,
      readsBeganMs: 0,
      finalReads: []
    })
  }

  it('objects to a cart that has lost a change, even after a later split', () => {
    judge('carts', [7, 8])
    expect(() => judge('carts', [8])).toThrow(/^nothing unseen is replaced/)
    expect(() => judge('carts', undefined, { splits: [{ fromMs: 8_000, toMs: 9_000 }] })).toThrow(/^nothing unseen/)
  })

  it('allows one side of a split to lose a change, unless the cache merges', () => {
    const past = { splits: [{ fromMs: 8_000, toMs: 12_000 }], endedMs: 10_000 }
    judge('carts', [8], past)
    expect(() => judge('wishes', [8], past)).toThrow(/^a merge keeps both/)
    judge('wishes', [8], { ...past, isClean: false })
  })

  it('allows a process that starts alone to begin a cart anew, but only in a split', () => {
    const splits = [{ fromMs: 8_000, toMs: 12_000 }]
    judge('carts', [8], { splits, newcomerMs: 10_000 })
    expect(() => judge('carts', [8], { splits, newcomerMs: 13_000 })).toThrow(/^nothing unseen/)
    expect(() => judge('wishes', [8], { splits, newcomerMs: 10_000 })).toThrow(/^a merge keeps both/)
  })
})

it('a backup may not answer with an older version than its reader has seen', () => {
  let isLost = true
  const checker = backupsGoForward({ mayHaveLost: () => isLost }, NO_LIMITATIONS)
  const read = (version: string, beganMs: number, isCopy: boolean): void => {
    const fields = { kind: 'get', cache: 'safe', key: 'k', member: 0 } as const
    checker.callEnded?.({ ...fields, version, isCopy, beganMs, endedMs: beganMs + 1 })
  }
  read('b', 100, false)
  read('b', 200, true)
  read('a', 300, false)
  read('a', 400, true)
  isLost = false
  expect(() => read('a', 500, true)).toThrow(/^backups go forward/)
})

interface Past {
  readonly splits?: readonly Period[]
  readonly endedMs?: number
  readonly isClean?: boolean
  /** A process that knows no other member updates the value at this time. */
  readonly newcomerMs?: number
}
