/**
 * Finds stale reads. A read is stale if its version had been replaced before the read began. A write replaces a version
 * when it resolves, provided that it began after the write of that version had resolved. Of two writes that overlap,
 * either may win, so neither replaces the other.
 */
import type { Reads, Writes } from './log.ts'

interface Write {
  readonly version: number
  readonly beganMs: number
  readonly resolvedMs: number
}

/** When each version was replaced. Versions that are still current are missing. */
export function replacementTimes(logs: readonly Writes[]): Map<number, number> {
  const replacedAtMs = new Map<number, number>()
  for (const writes of writesByProduct(logs)) {
    writes.sort((a, b) => a.resolvedMs - b.resolvedMs)
    let next = 0
    for (const { version, resolvedMs } of writes) {
      while (next < writes.length && (writes[next] as Write).beganMs <= resolvedMs) next++
      const replacement = writes[next]
      if (replacement !== undefined) replacedAtMs.set(version, replacement.resolvedMs)
    }
  }
  return replacedAtMs
}

export function countStaleReads({ version, beganMs }: Reads, replacedAtMs: ReadonlyMap<number, number>): number {
  let stale = 0
  for (let i = 0; i < version.length; i++)
    if ((beganMs[i] as number) > (replacedAtMs.get(version[i] as number) ?? Infinity)) stale++
  return stale
}

/** Each list begins with the first version of its product, which is the id. */
function writesByProduct(logs: readonly Writes[]): Iterable<Write[]> {
  const byProduct = new Map<number, Write[]>()
  for (const { id: ids, version, beganMs, resolvedMs } of logs) {
    for (const [i, id] of ids.entries()) {
      const writes = byProduct.get(id) ?? [{ version: id, beganMs: 0, resolvedMs: 0 }]
      writes.push({ version: version[i], beganMs: beganMs[i], resolvedMs: resolvedMs[i] } as Write)
      byProduct.set(id, writes)
    }
  }
  return byProduct.values()
}
