/**
 * Epochs, and the history of a log.
 *
 * An *epoch* is the time of one primary. Its name is a stamp of the mesh clock and the id of the member, so no two epochs
 * have the same name. The *history* of a log lists its last epochs, and the position up to which each one found the log.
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

/** An epoch that begins. */
export interface NewEpoch extends Epoch {
  /** Its members have heard nothing of any others since this time of the mesh clock, as a stamp. */
  readonly apartFrom: number
}

interface EpochStart extends NewEpoch {
  /** The epoch began with the log up to this position. */
  readonly from: number
  /** It began at a backup that lacked the records with fewer backups than this. 0 if it lacked none that have a backup. */
  readonly lacksBelow: number
}

export type History = readonly EpochStart[]

/** The part of a log that forks depend on. */
export interface LogLineage {
  readonly history: History
  /** The log has everything up to this position. */
  readonly upTo: number
}

/** Two logs that are further apart have no fork, and count as different from the start. */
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

/** The epochs that have entries in this log. The others have changed nothing that is known here. */
export function reached({ history, upTo }: LogLineage): History {
  return history.filter(({ from }) => from < upTo)
}

/** The log has followed this epoch last, and has all that the epoch began with. The epoch may have no entries of its own. */
export function hasFollowed({ history, upTo }: LogLineage, epoch: Epoch): boolean {
  const last = history.at(-1)
  return last !== undefined && isSameEpoch(last, epoch) && last.from <= upTo
}

/** The first log has all of the second one, and more. */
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
 * The entries of `other` up to this position are known here. If it has followed an epoch that is known to its end, all of
 * its entries are, even if it has not caught up.
 */
export function knownUpTo(own: LogLineage, other: LogLineage): number {
  const [i, j] = lastCommonEpoch(own, other)
  if (i < 0) return 0
  return j === other.history.length - 1 ? endOf(own, i) : Math.min(endOf(own, i), endOf(other, j))
}

/** This log may lack records before the fork with fewer backups than the result. 0 if the other log may have outdated ones. */
export function lackedAtFork(own: LogLineage, other: LogLineage): number {
  const [i, j] = lastCommonEpoch(own, other)
  const next = i < 0 ? undefined : own.history[i + 1]
  return next !== undefined && next.from <= endOf(other, j) ? next.lacksBelow : 0
}

/** Since when the other side has written without knowing this log, if it shares nothing with it. Otherwise 0. */
export function begunApart(own: LogLineage, other: LogLineage): number {
  const [i] = lastCommonEpoch(own, other)
  return i < 0 ? (other.history[0]?.apartFrom ?? 0) : 0
}

/** The places of the last common epoch, or -1. Two logs with a common epoch also share everything before it. */
function lastCommonEpoch(a: LogLineage, b: LogLineage): readonly [number, number] {
  for (let i = a.history.length - 1; i >= 0; i--) {
    const epoch = a.history[i] as EpochStart
    const j = b.history.findIndex(other => isSameEpoch(other, epoch))
    if (j >= 0) return [i, j]
  }
  return [-1, -1]
}

function endOf({ history, upTo }: LogLineage, place: number): number {
  return Math.min(upTo, history[place + 1]?.from ?? Number.POSITIVE_INFINITY)
}
