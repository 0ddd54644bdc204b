/**
 * The channels that tracers subscribe to. Each reports the start and the end of one kind of work. Callers check `hasSubscribers`
 * first, so that no context is built while there is no subscriber.
 */

/**
 * The message on a tracing channel. It names the cache and the key, but never contains the value. The `start` event is
 * published in the async context of the caller.
 */
export interface TraceContext {
  /** The name of the cache. Missing if the work is for all caches. */
  readonly cache?: string | undefined
  /** The key, if the work concerns a single one. */
  readonly key?: string | undefined
  /** The number of keys, if there are many. */
  readonly keys?: number | undefined
  /** The type of request, for `call` and `serve`. */
  readonly request?: string | undefined
  /** The reason for a load. */
  readonly reason?: string | undefined
  /** The other member: the one that answers, or the one that asks. */
  member?: string | undefined
  /** Where the answer to a read came from: near, local, primary, backup, stale, load or miss. */
  source?: string | undefined
  /** True if a stored value was the answer. */
  hit?: boolean | undefined
  /** The error, if the work has failed. */
  error?: unknown
  /** A listener to `call` sets it, and the asked member gets it with its `serve`. It has at most 128 characters. */
  traceparent?: string | undefined
  /** A listener may set it on `start`, to run the work in a context of its own. */
  within?: Within | undefined
}

export type Within = <T>(work: () => T) => T

export interface TraceChannel {
  readonly hasSubscribers: boolean
  /** Publishes `start`, runs `work`, and publishes the end. `work` may add fields to the context. */
  trace<T>(context: TraceContext, work: (within: Within) => Promise<T>): Promise<T>
}

const TRACED = [
  ...(['get', 'getMany', 'set', 'delete', 'clear', 'invalidateTag'] as const),
  ...(['load', 'writer', 'call', 'serve'] as const)
] as const

export type Tracing = { readonly [work in (typeof TRACED)[number]]: TraceChannel }

export const directly: Within = work => work()

const silent: TraceChannel = { hasSubscribers: false, trace: (_, work) => work(directly) }

export const noTracing = tracingOf(() => silent)

export function tracingOf(channelOf: (work: keyof Tracing) => TraceChannel): Tracing {
  return Object.fromEntries(TRACED.map(work => [work, channelOf(work)])) as { [work in keyof Tracing]: TraceChannel }
}

/** Runs `work`, and traces it if anyone listens. */
export function traced<T>(channel: TraceChannel, context: () => TraceContext, work: () => Promise<T>): Promise<T> {
  return channel.hasSubscribers ? channel.trace(context(), work) : work()
}
