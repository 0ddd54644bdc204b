/** A sample of the dashboard for 100 members on five hosts. Three of them differ from the rest. */
import type { MemberSample, Sample } from '../../../lib/integrations/dashboard/sample.ts'

const MEMBERS = 100
const HOSTS = 5
const READS = { near: 0, local: 1, primary: 90, backup: 0, stale: 0, load: 2, miss: 0, failed: 0 }
const DIFFERENCES: Readonly<Record<number, Partial<MemberSample>>> = {
  7: { isSilent: true },
  31: { safeToStop: { ok: false, reasons: ['Some of its values have no backup yet.'] } },
  50: { readsPerSecond: { ...READS, primary: 4_000 } }
}

export function crowdedSample(): Sample {
  const members = Array.from({ length: MEMBERS }, (_, pid) => ({
    id: `id-${pid}`,
    name: `web-${pid % HOSTS}[${pid}]`,
    host: `web-${pid % HOSTS}`,
    isSelf: pid === 0,
    status: 'alive' as const,
    weight: 1,
    isSilent: false,
    isStraggler: false,
    hasQuorum: true,
    missingMembers: [],
    isWitnessUnreachable: false,
    share: 1 / MEMBERS,
    readsPerSecond: READS,
    records: 20_000,
    memoryBytes: 2 ** 24,
    diskBytes: 0,
    diskLagMs: 0,
    arriving: 0,
    refilling: 0,
    safeToStop: { ok: true, reasons: [] },
    ...DIFFERENCES[pid]
  }))
  const reads = { ...READS, local: 100, primary: 12_910, load: 200 }
  return {
    at: Date.now(),
    mesh: 'shop',
    members,
    notices: [],
    hitRatio: 0.98,
    remoteReads: { p50Ms: 0.3, p99Ms: 2 },
    total: { reads, originCalls: 200, originCallsFailed: 0, originCallsSaved: 13_010 },
    perSecond: { reads, originCalls: 200 },
    memoryBytes: MEMBERS * 2 ** 24,
    memoryLimitBytes: MEMBERS * 2 ** 26,
    caches: [],
    regions: [],
    origins: [],
    hotKeys: []
  }
}
