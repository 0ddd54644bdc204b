import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { AggregatorRegistry, Registry } from 'prom-client'
import { expect, it } from 'vitest'
import type { Mesh } from '../../lib/index.ts'
import { collectMetrics, metricsText } from '../../lib/integrations/prometheus.ts'
import { cluster } from '../../lib/testing.ts'
import { pagesOf } from '../support/pages.ts'

async function busyMember(): Promise<Mesh> {
  const t = cluster(2, {
    seed: 1,
    start: member => member.cache('a "b"', { ttl: '1h', load: async (key: string) => key })
  })
  await t.run('5s')
  const [member] = t.meshes as [Mesh]
  const cache = member.cache<string>('a "b"')
  for (let i = 0; i < 20; i++) await t.until(cache.get(`${i}`))
  for (let i = 0; i < 20; i++) await t.until(cache.set(`${i}`, 'new'))
  return member
}

/** The samples of a metric, with their labels. */
function samplesIn(text: string, name: string): string[] {
  return text.split('\n').filter(line => line.startsWith(`${name}{`) || line.startsWith(`${name} `))
}

it('gives prom-client the same samples that the text has', async () => {
  const member = await busyMember()
  const register = new Registry()
  const stop = collectMetrics(member, register)
  const scraped = await register.metrics()
  const text = metricsText(member)
  const samplesOf = (lines: string) => lines.split('\n').filter(line => line !== '' && !line.startsWith('#'))
  expect(samplesOf(scraped).sort()).toEqual(samplesOf(text).sort())
  expect(samplesOf(text).length).toBeGreaterThan(80)
  stop()
  expect(await register.metrics()).toBe('\n')
})

it('has each metric that the pages, their alerts and the dashboard for Grafana name', async () => {
  const root = join(import.meta.dirname, '../..')
  // `cachemesh_witness` is the schema of a table.
  const namesIn = (file: string) => readFileSync(join(root, file), 'utf8').match(/\bcachemesh_(?!witness\b)\w+/g) ?? []
  const named = [...pagesOf(root), 'demo/grafana.json'].flatMap(namesIn)
  // A histogram has its own name only in the line with its type.
  const known = metricsText(await busyMember()).match(/(?<=^|^# TYPE )cachemesh_\w+/gm) as string[]
  expect(named.length).toBeGreaterThan(50)
  expect(named.filter(name => !known.includes(name))).toEqual([])
})

it('mixes no environments in the dashboard for Grafana or in the alerts', () => {
  const textOf = (file: string) => readFileSync(join(import.meta.dirname, '../..', file), 'utf8')
  const panels: { targets: { expr: string }[] }[] = JSON.parse(textOf('demo/grafana.json')).panels
  const selectors = panels.flatMap(({ targets }) => targets.flatMap(({ expr }) => expr.match(/cachemesh_[^)]*/g)))
  expect(selectors.length).toBeGreaterThan(10)
  for (const selector of selectors) expect(selector).toContain('{namespace="$namespace",job="$job"')
  const [rules = ''] = /^groups:.*?^```/ms.exec(textOf('lib/docs/operations/observability.md')) ?? []
  const aggregations = rules.match(/\b(min|max|sum)\b[^)]*/g) ?? []
  expect(aggregations.length).toBeGreaterThan(4)
  for (const aggregation of aggregations) expect(aggregation).toContain(' by (namespace, job')
})

it('answers for all members of the mesh or of the host, and counts those that do not answer', async () => {
  const t = cluster(3, {
    seed: 2,
    start: member => member.cache('products', { ttl: '1h', load: async (key: string) => key })
  })
  await t.run('5s')
  const [first, second] = t.meshes as [Mesh, Mesh]
  for (const index of [0, 1, 2])
    for (let i = 0; i <= index; i++) await t.until(t.meshes[index]?.cache('products').get(`${i}`) as Promise<unknown>)
  const writes = (text: string) =>
    samplesIn(text, 'cachemesh_members').sort().concat(samplesIn(text, 'cachemesh_members_silent'))
  const all = await t.until(metricsText(first, { all: true }))
  expect(all.match(/^cachemesh_reads_total.*/gm)?.sort()).toEqual(
    (await t.until(metricsText(second, { all: true }))).match(/^cachemesh_reads_total.*/gm)?.sort()
  )
  const counts = [0, 1, 2].map(i => `cachemesh_members{member="member-${i}[${i + 1}]"} 3`)
  expect(writes(all)).toEqual([...counts, 'cachemesh_members_silent 0'])
  const ofHost = await t.until(metricsText(first, { all: 'host' }))
  expect(writes(ofHost)).toEqual([counts[0], 'cachemesh_members_silent 0'])
  t.pause(1)
  const beganMs = t.now
  const withoutOne = await t.until(metricsText(first, { all: true, timeout: '300ms' }))
  expect(t.now - beganMs).toBeLessThan(400)
  expect(withoutOne).not.toContain('member-1[2]')
  expect(samplesIn(withoutOne, 'cachemesh_members_silent')).toEqual(['cachemesh_members_silent 1'])
  const register = new Registry()
  collectMetrics(first, register, { all: true, timeout: '300ms' })
  expect(samplesIn(await t.until(register.metrics()), 'cachemesh_members_silent')).toEqual([
    'cachemesh_members_silent 1'
  ])
})

it('shows which member has no quorum, and which cannot reach the witness', { tags: ['long'] }, async () => {
  const t = cluster(3, { seed: 151, witness: true })
  await t.run('5s')
  t.cut([0], [1, 2])
  t.cutWitness([1])
  await t.run('10s')
  const gauge = (name: string) =>
    t.meshes.flatMap(member => samplesIn(metricsText(member as Mesh), name)).map(line => line.at(-1))
  expect(gauge('cachemesh_without_quorum')).toEqual(['1', '0', '0'])
  expect(gauge('cachemesh_witness_unreachable')).toEqual(['0', '1', '0'])
})

it('names a straggler, also if it does not answer in time', async () => {
  const t = cluster(4, { seed: 1 })
  await t.run('5s')
  const [first, second] = t.meshes as [Mesh, Mesh]
  expect(samplesIn(metricsText(second), 'cachemesh_straggling')).toEqual(['cachemesh_straggling 0'])
  for (let stall = 0; stall < 5; stall++) {
    t.pause(1)
    await t.run('700ms')
    t.resume(1)
    await t.run('10ms')
  }
  expect(samplesIn(metricsText(second), 'cachemesh_straggling')).toEqual(['cachemesh_straggling 1'])
  t.pause(1)
  const all = await t.until(metricsText(first, { all: true, timeout: '300ms' }))
  expect(samplesIn(all, 'cachemesh_members_silent')).toEqual(['cachemesh_members_silent 1'])
  expect(samplesIn(all, 'cachemesh_straggling').filter(line => line.endsWith(' 1'))).toEqual([
    'cachemesh_straggling{member="member-1[2]"} 1'
  ])
})

it('counts reads by cache and source, and durations in rising buckets', async () => {
  const text = metricsText(await busyMember())
  expect(samplesIn(text, 'cachemesh_reads_total')).toContain(
    'cachemesh_reads_total{cache="a \\"b\\"",source="load"} 20'
  )
  expect(samplesIn(text, 'cachemesh_members')).toEqual(['cachemesh_members 2'])
  const buckets = samplesIn(text, 'cachemesh_call_duration_seconds_bucket').filter(line => line.includes('"change"'))
  const counts = buckets.map(line => Number(line.split(' ').at(-1)))
  expect(counts.length).toBe(17)
  expect(counts).toEqual([...counts].sort((a, b) => a - b))
  expect(buckets.at(-1)).toContain('le="+Inf"')
  expect(counts.at(-1)).toBeGreaterThan(0)
})

it('counts the evictions of a member that has not declared the cache', async () => {
  const t = cluster(2, { seed: 1, options: index => ({ memory: '1mb', weight: index }) })
  await t.run('8s')
  const [application, holder] = t.meshes as [Mesh, Mesh]
  const cache = application.cache('pages', { ttl: '1h' })
  for (let i = 0; i < 30; i++) await t.until(cache.set(`${i}`, 'x'.repeat(50_000)))
  const { evictionsTotal } = holder.stats()
  expect(evictionsTotal).toBeGreaterThan(0)
  expect(samplesIn(metricsText(holder), 'cachemesh_evictions_total')).toEqual([
    `cachemesh_evictions_total ${evictionsTotal}`
  ])
})

it.each([
  { who: 'has not declared the cache', byName: false, isLate: false },
  { who: 'knows the cache by name', byName: true, isLate: false },
  { who: 'has never heard a declaration of the old version', byName: false, isLate: true }
])('lets no counter fall with a new version, in a member that $who', { tags: ['long'] }, async ({ byName, isLate }) => {
  const t = cluster(4, { seed: 1, options: index => ({ memory: '1mb', weight: index < 2 ? 0 : 1 }) })
  await t.run('8s')
  const member = (index: number) => t.meshes[index] as Mesh
  const fill = async (index: number, version: number): Promise<void> => {
    const cache = member(index).cache('pages', { ttl: '1m', version, backups: 0 })
    for (let i = 0; i < 60; i++) await t.until(cache.set(`${i}`, 'x'.repeat(50_000)))
  }
  const before = new Map<string, number>()
  const expectNoFall = (): void => {
    const lines = metricsText(member(3)).matchAll(/^(\w+_(?:total|count|sum|bucket)\{.*"pages".*) (.+)$/gm)
    const now = new Map([...lines].map(([, name, value]) => [name as string, Number(value)]))
    expect([...before].filter(([name, value]) => (now.get(name) ?? 0) < value)).toEqual([])
    for (const [name, value] of now) before.set(name, value)
  }
  if (isLate) await t.until(member(3).leave())
  await fill(0, 1)
  await t.until(member(0).leave())
  if (isLate) t.restart(3)
  await t.run('8s')
  await t.until(member(2).leave())
  if (byName) await t.until(member(3).cache('pages').get('0'))
  expectNoFall()
  await t.run('30s')
  await fill(1, 2)
  expectNoFall()
  // The old version ends, and then the new one.
  for (const time of ['30s', '1m'] as const) {
    await t.run(time)
    expectNoFall()
  }
  expect(before.get('cachemesh_cache_evictions_total{cache="pages"}')).toBe(member(3).stats().evictionsTotal)
})

it('lets the application reset its registry', async () => {
  const register = new Registry()
  collectMetrics(await busyMember(), register)
  register.resetMetrics()
  expect(await register.metrics()).toContain('cachemesh_members 2')
})

it.each([false, true])(
  'counts nothing twice in the sum of two workers, with all: %s',
  { tags: ['all-partitions'] },
  async all => {
    const t = cluster(2, { seed: 1 })
    await t.run('8s')
    const workers = t.meshes.map(member => {
      const register = new Registry()
      collectMetrics(member, register, { all })
      return register.getMetricsAsJSON()
    })
    const text = await AggregatorRegistry.aggregate(await t.until(Promise.all(workers))).metrics()
    const valuesOf = (name: string) => samplesIn(text, `cachemesh_${name}`).map(line => Number(line.split(' ').at(-1)))
    expect(new Set(valuesOf('members'))).toEqual(new Set([2]))
    expect(valuesOf('info')).toEqual([1])
    expect(valuesOf('primary_partitions').reduce((sum, value) => sum + value)).toBe(4_096)
  }
)

it('tells how far the disk and other regions lag behind, and takes the worst of two workers', async () => {
  const t = cluster(3, { seed: 1, options: index => ({ region: index < 2 ? 'eu' : 'us' }) })
  await t.run('8s')
  t.cut([0, 1], [2])
  await t.run('30s')
  const members = t.meshes.slice(0, 2)
  const workers = members.map(member => {
    const register = new Registry()
    collectMetrics(member, register)
    return register.getMetricsAsJSON()
  })
  const text = await AggregatorRegistry.aggregate(await Promise.all(workers)).metrics()
  const lagMs = Math.max(...members.map(member => member.stats().regionLagMs))
  expect(lagMs).toBeGreaterThan(20_000)
  expect(samplesIn(text, 'cachemesh_region_lag_seconds')).toEqual([`cachemesh_region_lag_seconds ${lagMs / 1_000}`])
  expect(samplesIn(text, 'cachemesh_disk_lag_seconds')).toEqual(['cachemesh_disk_lag_seconds 0'])
})

it('says that it got a promise instead of a mesh', () => {
  const promise = Promise.resolve() as never
  expect(() => metricsText(promise)).toThrow('Expected a mesh, got a promise')
  expect(() => collectMetrics(promise, new Registry())).toThrow('Expected a mesh, got a promise')
})
