/**
 * `cachemesh/prometheus`: the metrics of a mesh for Prometheus.
 *
 *   collectMetrics(mesh, register)          // with prom-client
 *   metricsText(mesh)                       // without it
 *   await metricsText(mesh, { all: true })  // for processes that share a port
 *
 * Nothing is counted a second time. Each scrape reads the metrics that the mesh has in any case.
 *
 * Processes that share a port take turns in answering scrapes. If each reported only its own metrics, every counter
 * would jump. With `all`, each of them reports for all members, distinguished by the label `member`. A member's counter
 * then never falls: if the member does not answer in time, its series has a gap.
 */
import { createRequire } from 'node:module'
import type { Duration, MemberStats, Mesh } from '../index.ts'
import { checkMesh } from './shared/check-mesh.ts'
import { METRICS, type Metric, type Sample, withLabels } from './shared/metrics.ts'

/** Prometheus itself gives up after 10 s by default. */
const TIMEOUT = '1s'

/** The `AggregatorRegistry` of `prom-client` adds the metrics of all workers. For these, the worst one counts. */
const WORST: Readonly<Record<string, 'min' | 'max'>> = {
  cachemesh_members: 'min',
  cachemesh_safe_to_stop: 'min',
  cachemesh_refused_by: 'max',
  cachemesh_straggling: 'max',
  cachemesh_event_loop_delay_seconds: 'max',
  cachemesh_origin_lag_seconds: 'max',
  cachemesh_region_lag_seconds: 'max',
  cachemesh_disk_lag_seconds: 'max',
  cachemesh_info: 'max'
}

export interface MetricsOptions {
  /**
   * True answers for all members of the mesh, and `'host'` for those on this host. Without it, this process answers for
   * itself.
   */
  readonly all?: boolean | 'host'
  /** The other members have this time to answer. Default '1s'. */
  readonly timeout?: Duration
}

/** The part of a registry of `prom-client` that is needed. So these types compile without that package. */
export interface MetricsRegistry {
  readonly contentType: string
  registerMetric(metric: never): void
  removeSingleMetric(name: string): void
}

/** The metrics for one answer. */
interface Scrape {
  readonly members: readonly { readonly report: MemberStats; readonly labels: Sample['labels'] }[]
  /** Members that have not answered in time. */
  readonly silent: number
  /** The labels of the stragglers among them. */
  readonly silentStragglers: readonly Sample['labels'][]
}

interface ScrapedMetric extends Omit<Metric, 'samples'> {
  samples(scrape: Scrape): Sample[]
}

/**
 * Adds the metrics of the mesh to a `prom-client` registry.
 *
 * @returns A function that removes them again.
 * @example
 * import { collectMetrics } from 'cachemesh/prometheus'
 * import { register } from 'prom-client'
 *
 * collectMetrics(mesh, register)
 */
export function collectMetrics(mesh: Mesh, register: MetricsRegistry, options: MetricsOptions = {}): () => void {
  checkMesh(mesh)
  const scrape = oncePerTurn(async () => (options.all ? scrapeOfAll(mesh, options) : ownScrape(mesh)))
  const metrics = metricsOf(mesh).map(metric => {
    const get = async () => ({
      ...descriptorOf(metric, register),
      // With `all`, each worker reports the same metrics.
      aggregator: WORST[metric.name] ?? (options.all ? 'max' : 'sum'),
      values: metric.samples(await scrape()).map(sample => sampleOf(metric, sample))
    })
    // A registry may reset all its metrics. These belong to the mesh, so they stay.
    return { ...metric, get, reset: () => {} }
  })
  for (const metric of metrics) register.registerMetric(metric as never)
  return () => {
    for (const { name } of metrics) register.removeSingleMetric(name)
  }
}

/**
 * Returns the metrics of this member in the text format of Prometheus, for an endpoint without `prom-client`.
 *
 * @example
 * import { metricsText } from 'cachemesh/prometheus'
 *
 * app.get('/metrics', (request, response) => {
 *   response.type('text/plain').send(metricsText(mesh))
 * })
 */
export function metricsText(mesh: Mesh, options?: { readonly all?: false }): string
/**
 * With `all`, it collects the metrics of other members too, and returns a promise. Use `'host'` if several workers
 * share one port.
 *
 * @example
 * import { metricsText } from 'cachemesh/prometheus'
 *
 * app.get('/metrics', async (request, response) => {
 *   response.type('text/plain').send(await metricsText(mesh, { all: 'host' }))
 * })
 */
export function metricsText(mesh: Mesh, options: MetricsOptions & { readonly all: true | 'host' }): Promise<string>
export function metricsText(mesh: Mesh, options: MetricsOptions = {}): string | Promise<string> {
  checkMesh(mesh)
  if (options.all) return scrapeOfAll(mesh, options).then(scrape => textOf(mesh, scrape))
  return textOf(mesh, ownScrape(mesh))
}

function textOf(mesh: Mesh, scrape: Scrape): string {
  return metricsOf(mesh)
    .map(metric => {
      const lines = metric
        .samples(scrape)
        .map(sample => `${metric.name}${sample.suffix ?? ''}${labelsText(sample)} ${sample.value}`)
      return [`# HELP ${metric.name} ${metric.help}`, `# TYPE ${metric.name} ${metric.type}`, ...lines, ''].join('\n')
    })
    .join('')
}

function ownScrape(mesh: Mesh): Scrape {
  return { members: [{ report: mesh.memberStats(), labels: {} }], silent: 0, silentStragglers: [] }
}

async function scrapeOfAll(mesh: Mesh, { all, timeout = TIMEOUT }: MetricsOptions): Promise<Scrape> {
  const sameHost = all === 'host'
  // The endpoint may outlive the member.
  const reports = mesh.state === 'left' ? [mesh.memberStats()] : await mesh.allMemberStats({ timeout, sameHost })
  const { members } = mesh
  const own = members.find(({ self }) => self)
  const asked = members.filter(({ host }) => !sameHost || host === own?.host)
  const names = new Map(members.map(({ id, name }) => [id, name]))
  const answered = new Set(reports.map(({ member }) => member))
  const silent = asked.filter(({ id }) => !answered.has(id))
  return {
    members: reports.map(report => ({ report, labels: { member: names.get(report.member) ?? report.member } })),
    silent: silent.length,
    silentStragglers: silent.filter(({ straggler }) => straggler).map(({ name }) => ({ member: name }))
  }
}

function metricsOf({ name: mesh }: Mesh): ScrapedMetric[] {
  return [
    ...METRICS.map(metric => ({ ...metric, help: helpOf(metric), samples: samplesFrom(metric) })),
    {
      name: 'cachemesh_members_silent',
      type: 'gauge',
      help: 'Members that did not answer in time. Their metrics are missing here.',
      samples: ({ silent }) => [{ labels: {}, value: silent }]
    },
    {
      name: 'cachemesh_info',
      type: 'gauge',
      help: 'The release of cachemesh.',
      samples: () => [{ labels: { version: versionOfPackage(), mesh }, value: 1 }]
    }
  ]
}

function versionOfPackage(): string {
  return createRequire(import.meta.url)('cachemesh/package.json').version
}

/** Tools like Grafana show this text beside the metric. */
function helpOf({ help, todo }: Metric): string {
  return todo === undefined ? help : `${help} ${todo}`
}

function samplesFrom(metric: Metric): ScrapedMetric['samples'] {
  return ({ members, silentStragglers }) => {
    const reported = members
      .flatMap(({ report, labels }) => withLabels(metric.samples(report), labels))
      // A member of another release may lack a number.
      .filter(({ value }) => Number.isFinite(value))
    if (metric.name !== 'cachemesh_straggling') return reported
    // A straggler often misses the timeout, and a gap in this series would reset the alert that is about it.
    return [...reported, ...silentStragglers.map(labels => ({ labels, value: 1 }))]
  }
}

/** In the OpenMetrics format, `prom-client` adds `_total` by itself. */
function descriptorOf({ name, help, type }: ScrapedMetric, { contentType }: MetricsRegistry) {
  const isOpenMetrics = contentType.startsWith('application/openmetrics-text')
  return { name: isOpenMetrics && type === 'counter' ? name.replace(/_total$/, '') : name, help, type }
}

function sampleOf({ name }: ScrapedMetric, { labels, value, suffix }: Sample) {
  return suffix === undefined ? { labels, value } : { labels, value, metricName: `${name}${suffix}` }
}

/** `prom-client` reads all metrics in one turn. Caching the result for that turn gives one consistent scrape. */
function oncePerTurn<T>(read: () => T): () => T {
  let last: { readonly value: T } | undefined
  return () => {
    if (last === undefined) {
      last = { value: read() }
      setImmediate(() => {
        last = undefined
      })
    }
    return last.value
  }
}

function labelsText({ labels }: Sample): string {
  const texts = Object.entries(labels).map(([name, value]) => `${name}="${escaped(String(value))}"`)
  return texts.length === 0 ? '' : `{${texts.join(',')}}`
}

function escaped(text: string): string {
  return text.replace(/[\\"\n]/g, sign => (sign === '\n' ? '\\n' : `\\${sign}`))
}
