/** A mesh that answers with made-up metrics, so that the dashboard can be tested without one. */
import type { Member, MemberStats, Mesh, MeshEvents } from '../../../lib/index.ts'

export const NO_READS = { near: 0, local: 0, primary: 0, backup: 0, stale: 0, load: 0, miss: 0, failed: 0 }

const COSTS = {
  bytes: 1_000,
  valuesWithoutBackup: 20,
  mode: 'on',
  comparisons: { match: 0, superseded: 0, unstable: 0, mismatch: 0, skipped: 0 },
  savedTimeMs: 90_000,
  loadDurations: { sumMs: 4_000 },
  reloadTimeMs: 300
}

export function memberOf(pid: number, more: Partial<Member> = {}): Member {
  const facts = { addresses: [], zone: undefined, host: 'web', weight: 1, status: 'alive', self: pid === 1 } as const
  return { id: `id${pid}`, name: `web[${pid}]`, pid, relay: undefined, straggler: false, ...facts, ...more }
}

interface Counts {
  readonly reads?: Partial<typeof NO_READS>
  readonly loads?: number
  readonly hasLoader?: boolean
  readonly warnings?: MemberStats['warnings']
  readonly readBuckets?: readonly number[]
  readonly stats?: Partial<MemberStats['stats']>
  readonly regions?: MemberStats['regions']
  readonly origins?: MemberStats['origins']
  readonly missingMembers?: readonly string[]
}

/** The report of a member. Metrics that no test needs are missing. */
export function reportOf(pid: number, counts: Counts = {}): MemberStats {
  const { reads, loads = 0, hasLoader = true, warnings = [], readBuckets = [], stats, regions, origins } = counts
  const results = { value: loads, absent: 0, failed: 0, timeout: 0, refused: 7, aborted: 0 }
  return {
    member: `id${pid}`,
    stats: {
      primaryPartitions: 100,
      records: 10,
      memoryBytes: 1_000,
      memoryLimitBytes: 5_000,
      partitionsToFetch: 0,
      nearRefillsPending: 0,
      recordsPulledTotal: 0,
      ...stats
    },
    caches: { products: { hasLoader, reads: { ...NO_READS, ...reads }, loads: { miss: results }, ...COSTS } },
    calls: { read: { buckets: readBuckets } },
    hotKeys: [],
    regions,
    origins,
    warnings,
    missingMembers: counts.missingMembers ?? [],
    health: { safeToStop: { ok: true, reasons: [] } }
  } as unknown as MemberStats
}

export class FakeMesh {
  readonly name = 'shop'
  state: Mesh['state'] = 'ready'
  members: readonly Member[] = [memberOf(1)]
  reports: readonly MemberStats[] = [reportOf(1)]
  /** How often all members were asked for their metrics. */
  asked = 0
  readonly #listeners = new Map<string, (event: never) => void>()

  on<E extends keyof MeshEvents>(event: E, listener: (event: MeshEvents[E]) => void): () => void {
    this.#listeners.set(event, listener)
    return () => this.#listeners.delete(event)
  }

  emit<E extends keyof MeshEvents>(event: E, value: MeshEvents[E]): void {
    this.#listeners.get(event)?.(value as never)
  }

  async secretsFor(purpose: string): Promise<string[]> {
    return [`new${purpose.length}`, `old${purpose.length}`]
  }

  async allMemberStats(): Promise<readonly MemberStats[]> {
    this.asked++
    return this.reports
  }

  /** Each cache has one key. */
  cache(): object {
    return {
      async *keys() {
        yield ['berlin', 42]
      }
    }
  }

  asMesh(): Mesh {
    return this as unknown as Mesh
  }
}
