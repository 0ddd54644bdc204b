/** Questions that several checkers ask about a call. */
import type { BegunCall, ClientCall, MeshHistory } from './checker.ts'

export function nameOf({ cache, key }: Pick<ClientCall, 'cache' | 'key'>): string {
  return `${cache}/${key}`
}

export function isDelete({ kind }: Pick<ClientCall, 'kind'>): boolean {
  return kind === 'delete'
}

export function isRead({ kind }: Pick<ClientCall, 'kind'>): boolean {
  return kind === 'get' || kind === 'getOrSet'
}

export function isWrite({ kind }: Pick<ClientCall, 'kind'>): boolean {
  return kind === 'set' || kind === 'compareAndSet'
}

/**
 * The number of backups that surely had a change when it was acknowledged. That is too many if its member was alone.
 * Only `acked-writes.ts` has needed this exception so far.
 */
export function confirmedBackups({ acks = 0, backups = 0, beganMs }: ClientCall, history: MeshHistory): number {
  if (acks !== 'all') return acks
  // While views differ, the primary may know fewer members. But it passes over no backup that would have the only copy.
  return Math.min(backups, history.stableSinceMs() < beganMs ? history.liveCount() - 1 : 1)
}

/** True if the mesh was in sync after its last separation. Until then, each side answers with its own records. */
export function isInSyncAgain({ losses, lastSeparatedMs }: MeshHistory, ms: number): boolean {
  return lastSeparatedMs() < ms && (lastSeparatedMs() === 0 || losses.wasInSync(lastSeparatedMs(), ms))
}

/** The deletes of each key, and whether one of them may have come after a given write. */
export class Deletes {
  readonly #history: MeshHistory
  /** Deletes that have not completed, or that have failed and may still arrive. */
  readonly #openCounts = new Map<string, number>()
  readonly #acknowledged = new Map<string, ClientCall[]>()

  constructor(history: MeshHistory) {
    this.#history = history
  }

  began(call: BegunCall): void {
    if (isDelete(call)) this.#openCounts.set(nameOf(call), (this.#openCounts.get(nameOf(call)) ?? 0) + 1)
  }

  ended(call: ClientCall): void {
    if (!isDelete(call) || call.failed !== undefined) return
    const name = nameOf(call)
    this.#openCounts.set(name, (this.#openCounts.get(name) ?? 0) - 1)
    this.#acknowledged.set(name, [...(this.#acknowledged.get(name) ?? []), call])
  }

  mayFollow(name: string, write: { readonly beganMs: number; readonly stableSinceMs: number }): boolean {
    if ((this.#openCounts.get(name) ?? 0) > 0) return true
    const isBefore = ({ beganMs, endedMs }: ClientCall): boolean => {
      if (endedMs >= write.beganMs) return false
      return beganMs > write.stableSinceMs || this.#history.losses.isOrdered(endedMs, write.beganMs)
    }
    return (this.#acknowledged.get(name) ?? []).some(deletion => !isBefore(deletion))
  }
}
