/**
 * Delivers the events of a member to the application. There is no `error` event. If a listener throws, the error is
 * logged and the other listeners go on. So a listener can neither crash the process nor block the mesh.
 */
import { isPromise } from '../async.ts'
import { errorText } from '../thrown.ts'
import type { ThrottledLog } from './log.ts'

/** The log is throttled, because a broken listener throws for each event, even for the warning about itself. */
type Log = Pick<ThrottledLog, 'warn'>

export class Emitter<Map extends object> {
  readonly #log: Log
  readonly #listeners = new globalThis.Map<keyof Map, Set<(event: never) => void>>()

  constructor(log: Log) {
    this.#log = log
  }

  on<E extends keyof Map>(event: E, listener: (event: Map[E]) => void): () => void {
    const listeners = this.#listeners.get(event) ?? new Set()
    // Each call creates a new wrapper, so a listener that is added twice is called twice.
    const call = guarded(this.#log, `the event '${String(event)}'`, listener)
    this.#listeners.set(event, listeners.add(call))
    return () => listeners.delete(call)
  }

  /** Lets callers skip building an event that has no listeners. */
  hasSubscribers(event: keyof Map): boolean {
    return (this.#listeners.get(event)?.size ?? 0) > 0
  }

  emit<E extends keyof Map>(event: E, value: Map[E]): void {
    const listeners = this.#listeners.get(event)
    if (listeners !== undefined) notifyEach(listeners, listener => listener(value as never))
  }
}

/** A listener that is added during the call gets only later events. Otherwise one that re-adds itself would loop. */
export function notifyEach<Listener>(listeners: ReadonlySet<Listener>, notify: (listener: Listener) => void): void {
  for (const listener of [...listeners]) if (listeners.has(listener)) notify(listener)
}

/** Calls a listener of the application, and logs its error. */
export function guarded<T>(log: Log, event: string, listener: (value: T) => unknown): (value: T) => void {
  const report = (err: unknown): void =>
    log.warn({ err, type: event, code: 'CACHEMESH_LISTENER' }, `a listener for ${event} threw: ${errorText(err)}`)
  return value => {
    try {
      const result = listener(value)
      // The listener may be async. A rejection that nobody handles would crash the process.
      if (isPromise(result)) result.catch(report)
    } catch (error) {
      report(error)
    }
  }
}
