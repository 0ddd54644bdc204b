import type { Limitations } from '../default/limitations.ts'
import type { Paths } from '../default/paths.ts'
import { SHORT_TOMBSTONE_MS } from '../default/trouble.ts'
import type { Knobs } from '../knobs.ts'
import { confirmedBackups, nameOf } from './changes.ts'
import { type Checker, type ClientCall, type MeshHistory, type ShopValue, TAKING_MS_MAX, Violation } from './checker.ts'
import { Newcomers } from './newcomers.ts'

/** All backups have a change within this time. */
const SPREAD_MS = 1_000

const PROMISES = {
  carts: 'nothing unseen is replaced',
  visits: 'nothing unseen is replaced',
  wishes: 'a merge keeps both',
  sessions: 'a touch lasts',
  offers: 'old values stay gone',
  likes: 'old values stay gone'
} as const

interface Acked extends ClientCall {
  readonly acked: number
}

/**
 * The shop finds all its data at the end. A member never replaces a value that it has not seen, so carts and counters
 * keep each acknowledged change. Wish lists are merged, so they keep the changes of both sides of a split. Prolonged
 * sessions do not expire. An offer that was replaced or cleared does not come back, although others have renewed it.
 *
 * Some changes may be lost:
 *
 * - All replicas may be lost with their members (`losses.ts`), or evicted.
 * - A split may have lasted longer than tombstones.
 * - Carts and counters may lose changes of one side, made during a split or just before it.
 * - A process that starts in a split and meets nobody knows of no loss (Q8). It begins a cart or a counter anew.
 * - A member may pause before it has copied a change. That is like a crash, unless a backup has acknowledged the change.
 * - With a quorum, no such change is lost if all backups have confirmed it.
 * - Wish lists may lose them too, unless there was only one split and its sides did not change.
 * - A value that is renewed during a clear may survive if its key moves at that moment.
 */
export function shopKeepsAll(
  history: MeshHistory,
  paths: Pick<Paths, 'splits' | 'wasOneCleanSplit'>,
  limitations: Pick<Limitations, 'explainsLoss'>,
  { pressure, longSplits, minMembers, witness }: Pick<Knobs, 'pressure' | 'longSplits' | 'minMembers' | 'witness'>
): Checker {
  const changes = new Map<string, Acked[]>()
  const { losses } = history
  const newcomers = new Newcomers(history)
  let viewChangedMs = 0

  /** One side of a split may not have the change. */
  const mayBeReplaced = ({ beganMs, endedMs }: ClientCall): boolean =>
    paths.splits.some(({ fromMs, toMs }) => {
      const wasSpread = losses.wasInSync(endedMs + SPREAD_MS, fromMs)
      return !wasSpread && !losses.wasInSync(toMs, beganMs)
    })
  const beginsAnew = ({ cache, member, endedMs }: ClientCall): boolean =>
    (cache === 'carts' || cache === 'visits') &&
    newcomers.wasAlone(member, endedMs) &&
    paths.splits.some(({ fromMs, toMs }) => fromMs <= endedMs && endedMs <= toMs)
  const mustSurvive = (change: Acked): boolean => {
    const { cache, beganMs, endedMs, acked, backups = 0 } = change
    const untilMs = history.nowMs()
    if (acked === 0 && losses.wasSeparated(beganMs, endedMs + SPREAD_MS)) return false
    if (losses.mayHaveLost({ sinceMs: beganMs, untilMs, acked, backups })) return false
    if (longSplits && losses.longSeparations(beganMs, untilMs, SHORT_TOMBSTONE_MS).length > 0) return false
    const isMerged = cache === 'wishes' && paths.wasOneCleanSplit(beganMs)
    // Only one side goes on, and it knows of each change that all backups have confirmed.
    const isKnown = (minMembers || witness) && acked === backups
    return cache === 'sessions' || isMerged || isKnown || !mayBeReplaced(change)
  }

  return {
    memberStarts: newcomers.hooks.memberStarts,
    viewChanged: state => {
      newcomers.hooks.viewChanged(state)
      viewChangedMs = history.nowMs()
    },
    callEnded: call => {
      if (!(call.cache in PROMISES) || call.failed !== undefined || call.isThere === false) return
      if (call.kind === 'delete' && viewChangedMs > call.beganMs - TAKING_MS_MAX) return
      const changesOfKey = beginsAnew(call) ? [] : (changes.get(nameOf(call)) ?? [])
      changes.set(nameOf(call), [...changesOfKey, { ...call, acked: confirmedBackups(call, history) }])
    },
    settled: ({ shopValues }) => {
      if (pressure) return
      for (const shopValue of shopValues) {
        const expected = (changes.get(nameOf(shopValue)) ?? []).filter(mustSurvive)
        const [lost] = lostOf(shopValue, expected)
        if (lost === undefined || limitations.explainsLoss(expected, rest => lostOf(shopValue, rest).length === 0))
          continue
        const { kind, wrote = '', member, beganMs, endedMs, acked } = lost
        throw new Violation(
          PROMISES[shopValue.cache as keyof typeof PROMISES],
          `member ${shopValue.member} finds ${JSON.stringify(shopValue.value)} as ${nameOf(shopValue)}, but the ${kind} ${wrote} of member ${member} from ${beganMs} to ${endedMs} was acknowledged with ${acked} backups`
        )
      }
    }
  }
}

function lostOf({ cache, value }: ShopValue, expected: readonly Acked[]): readonly Acked[] {
  if (cache === 'sessions') return value === undefined ? expected : []
  if (cache === 'offers' || cache === 'likes')
    return value ? expected.filter(({ wrote = 0 }) => Number(value) < wrote) : []
  if (cache === 'visits') return expected.slice(Number(value))
  return expected.filter(({ wrote }) => !((value ?? []) as unknown[]).includes(wrote))
}
