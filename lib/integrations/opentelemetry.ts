/**
 * `cachemesh/opentelemetry`: a span for each read, write and load of a mesh.
 *
 *   get in process A ─▶ request to the primary, with the trace ─▶ load in process B: a child of the get
 *
 * It listens to the tracing channels of this process. The values of the cache are in no span, and keys only on request.
 * A load that several callers wait for belongs to the trace of the first one. While keys move to a new member, a load may
 * begin a trace of its own.
 */
import { tracingChannel } from 'node:diagnostics_channel'
import {
  context,
  propagation,
  ROOT_CONTEXT,
  type Span,
  SpanKind,
  SpanStatusCode,
  type Tracer,
  trace
} from '@opentelemetry/api'
import { isMeshError, type TraceContext } from '../index.ts'

/** The names that other tools know for the spans of a cache. */
const SPANS = {
  get: 'cache.get',
  getMany: 'cache.get',
  set: 'cache.put',
  delete: 'cache.remove',
  clear: 'cache.flush',
  invalidateTag: 'cache.flush',
  load: 'cachemesh.load',
  writer: 'cachemesh.writer'
} as const

export interface OpenTelemetryOptions {
  /** Default: the tracer 'cachemesh' of the global provider. */
  readonly tracer?: Tracer
  /** Adds the keys to the spans, and the messages of errors, which name keys. They may be personal data. Default false. */
  readonly keys?: boolean
}

/**
 * Creates OpenTelemetry spans for the reads, writes and loads of all meshes in this process. Call it after your SDK has
 * started.
 *
 * @returns A function that stops the tracing.
 * @example
 * import { traceWithOpenTelemetry } from 'cachemesh/opentelemetry'
 *
 * const stop = traceWithOpenTelemetry()
 */
export function traceWithOpenTelemetry({
  tracer = trace.getTracer('cachemesh'),
  keys = false
}: OpenTelemetryOptions = {}): () => void {
  const stops = [
    ...Object.entries(SPANS).map(([work, name]) => listen(work, spansOf(tracer, work, name, keys))),
    listen('call', { start: sendTrace }),
    listen('serve', { start: continueTrace })
  ]
  return () => {
    for (const stop of stops) stop()
  }
}

interface Listeners {
  readonly start: (traced: TraceContext) => void
  readonly asyncEnd?: (traced: TraceContext) => void
}

function listen(work: string, { start, asyncEnd = () => {} }: Listeners): () => void {
  const channel = tracingChannel(`cachemesh.${work}`)
  const listeners = { start, asyncEnd, end: () => {}, asyncStart: () => {}, error: () => {} }
  channel.subscribe(listeners as never)
  return () => channel.unsubscribe(listeners as never)
}

function spansOf(tracer: Tracer, work: string, name: string, keys: boolean): Listeners {
  const spans = new WeakMap<TraceContext, Span>()
  return {
    start: traced => {
      const attributes = { 'cache.operation': work, 'cachemesh.cache': traced.cache ?? '*' }
      const kind = work === 'load' || work === 'writer' ? SpanKind.CLIENT : SpanKind.INTERNAL
      const span = tracer.startSpan(name, { attributes, kind })
      if (keys && traced.key !== undefined) span.setAttribute('cache.key', traced.key)
      if (traced.keys !== undefined) span.setAttribute('cachemesh.keys', traced.keys)
      if (traced.reason !== undefined) span.setAttribute('cachemesh.reason', traced.reason)
      spans.set(traced, span)
      const inside = trace.setSpan(context.active(), span)
      traced.within = run => context.with(inside, run)
    },
    asyncEnd: traced => {
      const span = spans.get(traced)
      if (span === undefined) return
      if (traced.hit !== undefined) span.setAttribute('cache.hit', traced.hit)
      if (traced.source !== undefined) span.setAttribute('cachemesh.source', traced.source)
      if (traced.error !== undefined) {
        span.recordException(keys ? (traced.error as Error) : { name: kindOf(traced.error) })
        span.setStatus({ code: SpanStatusCode.ERROR })
      }
      span.end()
    }
  }
}

/** The message and the stack of an error may contain the key. */
function kindOf(error: unknown): string {
  if (isMeshError(error)) return error.code
  return error instanceof Error ? error.name : typeof error
}

function sendTrace(traced: TraceContext): void {
  const carrier: { traceparent?: string } = {}
  propagation.inject(context.active(), carrier)
  traced.traceparent = carrier.traceparent
}

function continueTrace(traced: TraceContext): void {
  const caller = propagation.extract(ROOT_CONTEXT, { traceparent: traced.traceparent })
  traced.within = run => context.with(caller, run)
}
