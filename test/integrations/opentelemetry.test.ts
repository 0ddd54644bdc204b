import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { context, propagation, trace } from '@opentelemetry/api'
import { AsyncLocalStorageContextManager } from '@opentelemetry/context-async-hooks'
import { W3CTraceContextPropagator } from '@opentelemetry/core'
import { InMemorySpanExporter, SimpleSpanProcessor, TracerProvider } from '@opentelemetry/sdk-trace'
import { afterAll, beforeEach, expect, it, onTestFinished } from 'vitest'
import type { TraceContext } from '../../lib/base/ports/tracing.ts'
import type { Mesh } from '../../lib/index.ts'
import { traceWithOpenTelemetry } from '../../lib/integrations/opentelemetry.ts'
import { type Cluster, cluster } from '../../lib/testing.ts'
import { formed, keyOf, keysOf, mesh, products, withProducts } from '../support/scenario.ts'
import { assumeWorkingLoaders } from '../support/working-loaders.ts'

const spans = new InMemorySpanExporter()
const provider = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter: spans })] })
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable())
propagation.setGlobalPropagator(new W3CTraceContextPropagator())
trace.setGlobalTracerProvider(provider)
const stop = traceWithOpenTelemetry({ keys: true })

beforeEach(() => spans.reset())

afterAll(() => {
  stop()
  trace.disable()
  context.disable()
  propagation.disable()
})

async function meshOfTwo(load: (key: string) => Promise<string>): Promise<Cluster> {
  const t = cluster(2, { seed: 4, start: member => member.cache('products', { ttl: '1h', load }) })
  // While the keys of a new member move, a load may begin a trace of its own.
  await t.run('2m')
  return t
}

const spansNamed = (name: string) => spans.getFinishedSpans().filter(span => span.name === name)

it('makes a load in another process a child of the read that needs it', async () => {
  assumeWorkingLoaders()
  const t = await meshOfTwo(async key => {
    trace.getTracer('database').startSpan(`query ${key}`).end()
    return key
  })
  const [reader] = t.meshes as [Mesh]
  for (let i = 0; i < 10; i++) await t.until(reader.cache('products').get(`${i}`))
  expect(reader.memberStats().caches.products?.loads.miss.value).toBeLessThan(10)
  for (const load of spansNamed('cachemesh.load')) {
    const parent = spansNamed('cache.get').find(get => get.spanContext().spanId === load.parentSpanContext?.spanId)
    expect(parent?.attributes['cache.key']).toBe(load.attributes['cache.key'])
    const [query] = spansNamed(`query ${load.attributes['cache.key']}`)
    expect(query?.parentSpanContext?.spanId).toBe(load.spanContext().spanId)
  }
  expect(spansNamed('cachemesh.load')).toHaveLength(10)
})

it('tells whether a stored value was the answer, and never the value', async () => {
  const t = await meshOfTwo(async () => 'secret')
  const products = (t.meshes[0] as Mesh).cache<string>('products')
  await t.until(products.get('1'))
  await t.until(products.get('1'))
  await t.until(products.set('1', 'secret'))
  await t.until(products.delete('1'))
  expect(spansNamed('cache.get').map(({ attributes }) => attributes['cache.hit'])).toEqual([false, true])
  expect([spansNamed('cache.put').length, spansNamed('cache.remove').length]).toEqual([1, 1])
  expect(JSON.stringify(spans.getFinishedSpans().map(({ attributes }) => attributes))).not.toContain('secret')
})

it('marks a read that failed', async () => {
  const t = await meshOfTwo(() => Promise.reject(new Error('no database')))
  const read = (t.meshes[0] as Mesh).cache('products').get('1')
  await expect(t.until(read)).rejects.toThrow('no database')
  expect(spansNamed('cache.get')[0]?.status.code).toBe(2)
})

it('names no key by default, also not in an error', async () => {
  onTestFinished(traceWithOpenTelemetry({ tracer: trace.getTracer('default') }))
  const t = await meshOfTwo(key => Promise.reject(new RangeError(`no row for ${key}`)))
  await expect(t.until((t.meshes[0] as Mesh).cache('products').get('ada'))).rejects.toThrow('ada')
  const own = spans.getFinishedSpans().filter(span => span.instrumentationScope.name === 'default')
  expect(own.flatMap(({ events }) => events.map(({ attributes }) => attributes))).toEqual([
    { 'exception.type': 'RangeError' },
    { 'exception.type': 'ERR_MESH_LOAD' }
  ])
})

it.each([
  ['has no loader', (_: Cluster) => {}],
  ['does not answer', (t: Cluster) => t.pause(1)]
])('makes a load here a child of its read, if the primary %s', async (_, disturb) => {
  const t = await formed(2, { seed: 4 })
  const products = mesh(t, 0).cache('products', { ttl: '1h', load: async key => key })
  disturb(t)
  await t.until(products.get(keyOf(t, 1)))
  const parents = spansNamed('cachemesh.load').map(load => load.parentSpanContext?.spanId)
  expect(parents).toEqual([spansNamed('cache.get')[0]?.spanContext().spanId])
})

it('has a span for each way to read and write', async () => {
  const t = await formed(1, { seed: 4 })
  const carts = mesh(t, 0).cache<number>('carts', { ttl: '1h' })
  const spansOf = async (call: Promise<unknown>) => {
    await t.until(call)
    const names = spans.getFinishedSpans().map(({ name }) => name)
    spans.reset()
    return names
  }
  expect(await spansOf(carts.getOrSet('a', () => 1))).toEqual(['cachemesh.load', 'cache.get'])
  expect(await spansOf(carts.getOrSetMany(['a'], () => [1]))).toEqual(['cache.get'])
  expect(await spansOf(carts.getEntry('a'))).toEqual(['cache.get'])
  expect(await spansOf(carts.update('a', () => 2))).toEqual(['cache.get', 'cache.put'])
  expect(await spansOf(carts.setMany([['a', 3]]))).toEqual(['cache.put'])
  expect(await spansOf(carts.invalidate('a'))).toEqual(['cache.remove'])
  expect(await spansOf(carts.deleteMany(['a', 'b']))).toEqual(['cache.remove'])
})

it('ends the span of a writer that never settles', async () => {
  const t = await formed(1, { seed: 4 })
  const rows = mesh(t, 0).cache('rows', { ttl: '1h', writer: () => new Promise<void>(() => {}) })
  await expect(t.until(rows.set('a', 1))).rejects.toMatchObject({ code: 'ERR_MESH_WRITER' })
  expect(spansNamed('cachemesh.writer').map(({ status }) => status.code)).toEqual([2])
})

it('has no spans for the records of a key filter', async () => {
  const t = await formed(1, { seed: 4 })
  const rows = mesh(t, 0).cache('rows', { ttl: '1h', load: () => 1, keyFilter: { keys: 100 } })
  await t.until(rows.keyFilter.add('a'))
  expect(spans.getFinishedSpans()).toEqual([])
})

it('still sends many writes in one request', async () => {
  const t = await withProducts(2, 5, { backups: 0 })
  await t.run('10s')
  const servedBefore = mesh(t, 1).stats().requestsServedTotal
  await t.until(products(t, 0).setMany(keysOf(t, 1, 20).map(key => [key, 'v'])))
  expect(mesh(t, 1).stats().requestsServedTotal - servedBefore).toBe(1)
})

it('gives the primary the trace of each write-behind, for its call of the writer', async () => {
  const t = await withProducts(2, 6, { writer: async () => {}, writeBehind: {} })
  const served: string[] = []
  const onServe = (traced: unknown) => void served.push(String((traced as TraceContext).traceparent))
  subscribe('tracing:cachemesh.serve:start', onServe)
  await t.until(Promise.all(keysOf(t, 1, 3).map(key => products(t, 0).set(key, 'v'))))
  unsubscribe('tracing:cachemesh.serve:start', onServe)
  expect(spansNamed('cache.put').map(span => served.join().includes(span.spanContext().spanId))).toEqual([
    true,
    true,
    true
  ])
})
