import { describe, expect, it } from 'vitest'
import type { CacheStats } from '../../../lib/index.ts'
import { Tallies } from '../../../lib/integrations/dashboard/sample.ts'
import { memberOf, reportOf } from './fake-mesh.ts'

const one = memberOf(1)
const two = memberOf(2)

describe('a sample', () => {
  it('counts the reads that did not call the origin, also those that shared a load', () => {
    const reads = { local: 50, primary: 30, load: 1_000, miss: 5, failed: 5 }
    const { total } = new Tallies().sample({ name: 'shop', members: [one] }, [reportOf(1, { reads, loads: 1 })], 0, 0)
    expect(total.originCallsSaved).toBe(1_079)
    expect(total.originCalls).toBe(1)
  })

  it('counts no reads of a cache without a loader as saved calls', () => {
    const report = reportOf(1, { reads: { local: 500 }, hasLoader: false })
    const { total } = new Tallies().sample({ name: 'shop', members: [one] }, [report], 0, 0)
    expect(total).toMatchObject({ originCallsSaved: 0, reads: { local: 500 } })
  })

  it('leaves out internal caches', () => {
    const report = reportOf(1, { reads: { primary: 10 }, loads: 1 })
    const [stats] = Object.values(report.caches) as [CacheStats]
    const caches = { 'cachemesh/postgres': stats, products: stats, carts: stats }
    const hotKeys = Object.keys(caches).map(cache => ({ cache, key: 'k', perSecond: 9, bytesPerSecond: 90 }))
    const sample = new Tallies().sample({ name: 'shop', members: [one] }, [{ ...report, caches, hotKeys }], 0, 0)
    expect(sample.caches.map(({ name }) => name)).toEqual(['carts', 'products'])
    expect(sample.hotKeys.map(({ cache }) => cache)).toEqual(['products', 'carts'])
    expect(sample.total).toMatchObject({ reads: { primary: 20 }, originCalls: 2, originCallsSaved: 18 })
  })

  it.each(['read', 'readMany', 'readBackup'])('has the latency of remote reads by the request %s', request => {
    const tallies = new Tallies()
    const mesh = { name: 'shop', members: [one] }
    tallies.sample(mesh, [reportOf(1)], 0, 0)
    const calls = { [request]: { count: 10, sumMs: 2, p50Ms: 0, p99Ms: 0, buckets: [0, 10] } }
    expect(tallies.sample(mesh, [{ ...reportOf(1), calls }], 0, 1_000).remoteReads?.p50Ms).toBeCloseTo(0.175)
  })

  it('adds up the memory and the database time of each cache', () => {
    const reports = [reportOf(1, { reads: { near: 7, load: 1 } }), reportOf(2, { reads: { load: 2 } })]
    expect(new Tallies().sample({ name: 'shop', members: [one, two] }, reports, 0, 0).caches).toEqual([
      {
        name: 'products',
        mode: 'on',
        mismatches: null,
        hitRatio: 0.7,
        bytes: 2_000,
        valuesWithoutBackup: 40,
        savedTimeMs: 180_000,
        loadTimeMs: 8_000,
        reloadTimeMs: 600
      }
    ])
  })

  it.each([
    [{ mode: 'off' }, { mode: 'off' }, 'off'],
    [{ mode: 'off' }, { mode: 'on', hasLoader: false }, 'off'],
    [{ mode: 'shadow' }, { mode: 'on' }, 'mixed']
  ] as const)('adds up the mismatches, and shows the modes %j and %j as %s', (first, second, mode) => {
    const reports = [first, second].map((own, index) => {
      const report = reportOf(index + 1)
      const stats = report.caches.products as CacheStats
      const products = { ...stats, ...own, comparisons: { ...stats.comparisons, mismatch: 2 } }
      return { ...report, caches: { products } }
    })
    const { caches } = new Tallies().sample({ name: 'shop', members: [one, two] }, reports, 0, 0)
    expect(caches).toMatchObject([{ mode, mismatches: 4 }])
  })

  it('has rates since the sample before', () => {
    const tallies = new Tallies()
    const mesh = { name: 'shop', members: [one] }
    const first = tallies.sample(mesh, [reportOf(1, { reads: { local: 500 }, loads: 3 })], 0, 1_000)
    expect(first.perSecond.reads.local).toBe(0)
    expect(first.hitRatio).toBeNull()
    const later = reportOf(1, { reads: { local: 580, load: 20 }, loads: 13, readBuckets: [0, 10] })
    const second = tallies.sample(mesh, [later], 0, 3_000)
    expect(second.perSecond).toMatchObject({ reads: { local: 40, load: 10 }, originCalls: 5 })
    expect(second.hitRatio).toBe(0.8)
    expect(second.remoteReads?.p50Ms).toBeCloseTo(0.175)
  })

  it('keeps what a member has counted after it has departed', () => {
    const tallies = new Tallies()
    const reports = [reportOf(1, { reads: { local: 10 } }), reportOf(2, { reads: { near: 90 } })]
    tallies.sample({ name: 'shop', members: [one, two] }, reports, 0, 0)
    const { total, members } = tallies.sample({ name: 'shop', members: [one] }, reports.slice(0, 1), 0, 1_000)
    expect(members).toHaveLength(1)
    expect(total.originCallsSaved).toBe(100)
  })

  it('counts a member only once if it departs and comes back', () => {
    const tallies = new Tallies()
    const reports = [reportOf(1, { reads: { local: 10 } }), reportOf(2, { reads: { near: 90 } })]
    const saved = [[one, two], [one], [one, two]].map(
      members => tallies.sample({ name: 'shop', members }, reports, 0, 0).total.originCallsSaved
    )
    expect(saved).toEqual([100, 100, 100])
  })

  it('shows the last metrics of a member that does not answer, and says so', () => {
    const tallies = new Tallies()
    const mesh = { name: 'shop', members: [one, two] }
    tallies.sample(mesh, [reportOf(1), reportOf(2)], 0, 0)
    const looks = [1_000, 2_000].map(nowMs => tallies.sample(mesh, [reportOf(1)], 0, nowMs).members)
    // A busy member may be late once.
    expect(looks.map(members => members.map(({ isSilent }) => isSilent))).toEqual([
      [false, false],
      [false, true]
    ])
    expect(looks[1]?.map(({ share }) => share)).toEqual([0.5, 0.5])
  })

  it('says which member has no quorum, and whom it misses', () => {
    const reports = [reportOf(1), reportOf(2, { stats: { withoutQuorum: 1 }, missingMembers: ['web[3]'] })]
    const { members, notices } = new Tallies().sample({ name: 'shop', members: [one, two] }, reports, 0, 0)
    expect(members).toMatchObject([{ hasQuorum: true }, { hasQuorum: false, missingMembers: ['web[3]'] }])
    expect(notices).toEqual([expect.stringContaining('web[2] has no quorum. It cannot reach web[3].')])
  })

  it('marks a straggler even without its report', () => {
    const mesh = { name: 'shop', members: [one, memberOf(2, { straggler: true })] }
    const { members } = new Tallies().sample(mesh, [reportOf(1)], 0, 0)
    expect(members.map(({ isStraggler }) => isStraggler)).toEqual([false, true])
  })

  it('has the other regions, with the longest lag of all members', () => {
    const reports = [90, 12_000].map((lagMs, i) => reportOf(i + 1, { regions: { us: { lagMs } } }))
    const { regions } = new Tallies().sample({ name: 'shop', members: [one, two] }, reports, 0, 0)
    expect(regions).toEqual([{ name: 'us', lagMs: 12_000 }])
  })

  it('has the followed databases, as the member that reads the changes knows them', () => {
    const reports = [1_900, 12].map((lagMs, i) => reportOf(i + 1, { origins: { shop: { lagMs } } }))
    const { origins } = new Tallies().sample({ name: 'shop', members: [one, two] }, reports, 0, 0)
    expect(origins).toEqual([{ name: 'shop', lagMs: 12 }])
  })

  it('has the size of the files of each member, and how far they lag behind', () => {
    const reports = [reportOf(1, { stats: { diskBytes: 2_048, diskLagMs: 90 } })]
    const { members } = new Tallies().sample({ name: 'shop', members: [one, two] }, reports, 0, 0)
    expect(members.map(({ diskBytes, diskLagMs }) => [diskBytes, diskLagMs])).toEqual([
      [2_048, 90],
      [0, 0]
    ])
  })

  it('does not call a member safe to stop that has told nothing yet', () => {
    const { members } = new Tallies().sample({ name: 'shop', members: [one, two] }, [reportOf(1)], 0, 0)
    expect(members.map(({ safeToStop }) => safeToStop.ok)).toEqual([true, false])
  })
})
