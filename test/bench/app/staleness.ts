/**
 * Finds stale reads. A read is stale if its version had been replaced before the read began. A write replaces a version
 * when it resolves, provided that it began after the write of that version had resolved. Of two writes that overlap,
 * either may win, so neither replaces the other.
 */
import type { Log, Reads, Writes } from './log.ts'

interface Write {
  readonly version: number
  readonly beganMs: number
  readonly resolvedMs: number
}

/** An application makes millions of writes, so only those that have not been replaced are kept from run to run. */
export class StalenessChecker {
  /** Indexed by the id of the product. */
  #writesByProduct: Write[][]

  /** The first version of a product is its id. */
  constructor(products: number) {
    this.#writesByProduct = Array.from({ length: products }, (_, id) => [{ version: id, beganMs: 0, resolvedMs: 0 }])
  }

  /** Takes the logs of all processes for one run. It must be called for every run, in order. */
  countStaleReads(logs: readonly Pick<Log, 'reads' | 'writes'>[]): number {
    for (const { writes } of logs) this.#add(writes)
    const replacedAtMs = replacementTimes(this.#writesByProduct)
    const isCurrent = ({ version }: Write) => replacedAtMs.get(version) === Infinity
    this.#writesByProduct = this.#writesByProduct.map(writes => writes.filter(isCurrent))
    return logs.reduce((stale, { reads }) => stale + countStale(reads, replacedAtMs), 0)
  }

  #add({ id: ids, version, beganMs, resolvedMs }: Writes): void {
    for (const [i, id] of ids.entries())
      this.#writesByProduct[id]?.push({ version: version[i], beganMs: beganMs[i], resolvedMs: resolvedMs[i] } as Write)
  }
}

/** When each version was replaced: at `Infinity`, if it is still current. */
function replacementTimes(writesByProduct: readonly Write[][]): Map<number, number> {
  const replacedAtMs = new Map<number, number>()
  for (const writes of writesByProduct) {
    writes.sort((a, b) => a.resolvedMs - b.resolvedMs)
    let next = 0
    for (const { version, resolvedMs } of writes) {
      while (next < writes.length && (writes[next] as Write).beganMs <= resolvedMs) next++
      replacedAtMs.set(version, writes[next]?.resolvedMs ?? Infinity)
    }
  }
  return replacedAtMs
}

/** A version that is missing from `replacedAtMs` was replaced in an earlier run. */
function countStale({ version, beganMs }: Reads, replacedAtMs: ReadonlyMap<number, number>): number {
  let stale = 0
  for (let i = 0; i < version.length; i++)
    if ((beganMs[i] as number) > (replacedAtMs.get(version[i] as number) ?? -Infinity)) stale++
  return stale
}
