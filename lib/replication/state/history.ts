/**
 * Epochs and log histories, from which two members compute where their logs diverge (replication.md P1, P2).
 *
 * An *epoch* is the term of one primary. It is identified by a stamp of the mesh clock and the id of the member, so it
 * is unique. The *history* of a log lists its last epochs, and the position at which each of them began.
 *
 * Two logs share everything up to the *fork* of their histories:
 *
 *   A   1 ── 2 ── 3 ── 4 ── 5        epoch a from 0, epoch b from 3
 *                     └─ fork: 3
 *   B   1 ── 2 ── 3 ── 4             epoch a from 0, epoch c from 3
 */
import type { PeerId } from '../../base/ports/transport.ts'

export interface Epoch {
  readonly stamp: number
  readonly member: PeerId
}

/** An epoch with the details that are recorded when it begins. */
export interface NewEpoch extends Epoch {
  /** The time since which its side of the mesh has had no contact with other members, as a stamp of the mesh clock. */
  readonly apartFrom: number
}

interface EpochStart extends NewEpoch {
  /** The last position of the log when the epoch began. */
  readonly from: number
  /**
   * The epoch began at a backup that lacked the records with fewer backups than this. 0 if it had all replicated
   * records.
   */
  readonly lacksBelow: number
}

export type History = readonly EpochStart[]

/** The part of a log that forks depend on. */
export interface LogLineage {
  readonly history: History
  /** The log has everything up to this position. */
  readonly upTo: number
}

/**
 * Maximum length of a history. Logs that are further apart have no common epoch, and count as diverged from the start.
 */
const EPOCHS_MAX = 8

export const NO_EPOCH: Epoch = { stamp: 0, member: '' }

export function isBefore(a: Epoch, b: Epoch): boolean {
  return a.stamp === b.stamp ? a.member < b.member : a.stamp < b.stamp
}

export function isSameEpoch(a: Epoch, b: Epoch): boolean {
  return a.stamp === b.stamp && a.member === b.member
}

export function lastEpoch(history: History): Epoch {
  return history.at(-1) ?? NO_EPOCH
}

export function isAscending(history: History): boolean {
  return history.every(({ from }, index) => from > (history[index - 1]?.from ?? -1))
}

/** The epochs that this log has advanced into. The others have made no change that it contains. */
export function reached({ history, upTo }: LogLineage): History {
  return history.filter(({ from }) => from < upTo)
}

/**
 * Whether this is the log's last epoch, and the log has all that the epoch began with. The epoch may have no entries.
 */
export function hasFollowed({ history, upTo }: LogLineage, epoch: Epoch): boolean {
  const last = history.at(-1)
  return last !== undefined && isSameEpoch(last, epoch) && last.from <= upTo
}

/** Whether `a` contains all of `b`, and more. */
export function isAhead(a: LogLineage, b: LogLineage): boolean {
  return a.upTo > b.upTo && forkOf(a, b) === b.upTo
}

/** A member takes thousands of empty partitions with one epoch, so their logs share one history. */
const historiesOfEmptyLogs = new WeakMap<NewEpoch, History>()

export function withEpoch({ history, upTo }: LogLineage, epoch: NewEpoch, lacksBelow = 0): History {
  const { stamp, member, apartFrom } = epoch
  if (upTo > 0) {
    return [...reached({ history, upTo }), { stamp, member, apartFrom, from: upTo, lacksBelow }].slice(-EPOCHS_MAX)
  }
  const known = historiesOfEmptyLogs.get(epoch) ?? [{ stamp, member, apartFrom, from: 0, lacksBelow: 0 }]
  historiesOfEmptyLogs.set(epoch, known)
  return known
}

/** The last position that both logs share. */
export function forkOf(a: LogLineage, b: LogLineage): number {
  const [i, j] = lastCommonEpoch(a, b)
  return i < 0 ? 0 : Math.min(endOf(a, i), endOf(b, j))
}

/**
 * The position up to which `own` covers the entries of `other`. If the last epoch of `other` is a common one, that is
 * all that `own` has of the epoch, even if `other` has not caught up.
 */
export function knownUpTo(own: LogLineage, other: LogLineage): number {
  const [i, j] = lastCommonEpoch(own, other)
  if (i < 0) return 0
  return j === other.history.length - 1 ? endOf(own, i) : Math.min(endOf(own, i), endOf(other, j))
}

/**
 * `own` may lack the records before the fork that have fewer backups than the result. Returns 0 if those of `other` may
 * be outdated.
 */
export function lackedAtFork(own: LogLineage, other: LogLineage): number {
  return epochAtFork(own, other)?.lacksBelow ?? 0
}

/** The epoch with which `own` continued after the fork. Undefined unless `other` reaches the position where it began. */
export function epochAtFork(own: LogLineage, other: LogLineage): EpochStart | undefined {
  const [i, j] = lastCommonEpoch(own, other)
  const next = i < 0 ? undefined : own.history[i + 1]
  return next !== undefined && next.from <= endOf(other, j) ? next : undefined
}

/** If the logs share no epoch: the stamp since which the other side has written independently. Otherwise 0. */
export function begunApart(own: LogLineage, other: LogLineage): number {
  const [i] = lastCommonEpoch(own, other)
  return i < 0 ? (other.history[0]?.apartFrom ?? 0) : 0
}

/** The index of the last common epoch in each history, or -1. Logs with a common epoch also share all before it. */
function lastCommonEpoch(a: LogLineage, b: LogLineage): readonly [number, number] {
  for (let i = a.history.length - 1; i >= 0; i--) {
    const epoch = a.history[i] as EpochStart
    const j = b.history.findIndex(other => isSameEpoch(other, epoch))
    if (j >= 0) return [i, j]
  }
  return [-1, -1]
}

function endOf({ history, upTo }: LogLineage, index: number): number {
  return Math.min(upTo, history[index + 1]?.from ?? Number.POSITIVE_INFINITY)
}
