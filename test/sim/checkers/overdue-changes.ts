/**
 * Beside an overloaded member, changes wait, but do not fail. The known limitation is a change that also meets a move of
 * keys or a block. Each round trip then takes a turn or two, and a change needs more of them than fit into its deadline.
 */
import { isMeshError } from '../../../lib/base/errors.ts'
import type { Excuses } from '../excuses.ts'
import type { EndedCall } from '../leases/lease-calls.ts'

/** The deadline of a change is 5 s, and its primary gives up a little earlier. */
const DEADLINE_MS = 4_500
const TIMEOUT_CODES = ['ERR_MESH_TIMEOUT', 'ERR_MESH_BACKUPS', 'ERR_MESH_PARTIAL']
const LONG_TURN_MS = 500

/** What has happened while a call was open. */
export interface Circumstances {
  readonly endedMs: number
  readonly longestTurnMs: number
  /** The placement of a member has changed, or a member was still taking over partitions. */
  readonly haveKeysMoved: boolean
  readonly blockedMs: number
}

export function isOverdueChangeExcused(
  { kind, beganMs, error }: Pick<EndedCall, 'kind' | 'beganMs' | 'error'>,
  { endedMs, longestTurnMs, haveKeysMoved, blockedMs }: Circumstances,
  excuses: Excuses
): boolean {
  const hasTimedOut = isMeshError(error) && TIMEOUT_CODES.includes(error.code)
  if (kind === 'read' || !hasTimedOut || endedMs < beganMs + DEADLINE_MS) return false
  const hadFaults = longestTurnMs >= LONG_TURN_MS && (haveKeysMoved || blockedMs > 0)
  return excuses.accept('overloaded during a move or a block', hadFaults)
}
