/**
 * Helpers that wait for a delay, a condition or an abort signal, and the count of callers that keeps a process alive.
 */

import { Waiters } from './waiters.ts'

interface Timers {
  monotonic(): number
  after(ms: number, fn: () => void): unknown
}

export function pause(clock: Pick<Timers, 'after'>, ms: number): Promise<void> {
  return new Promise(resolve => clock.after(ms, resolve))
}

/**
 * Returns a function that runs `work` once, in the current async context. A promise carries that context; a plain
 * callback does not.
 */
export function inThisContext<T>(work: (value: T) => void): (value: T) => void {
  const { promise, resolve } = Promise.withResolvers<T>()
  void promise.then(work)
  return resolve
}

/** Resolves with the result of `work`, or with undefined on timeout. The work is not cancelled. */
export function within<T>(clock: { after(ms: number, fn: () => void): () => void }, ms: number, work: Promise<T>) {
  return new Promise<T | undefined>((resolve, reject) => {
    const disarm = clock.after(ms, () => resolve(undefined))
    work.then(resolve, reject).finally(disarm)
  })
}

/**
 * Marks a promise as handled that was given where a value was expected. The caller throws an error and never awaits it,
 * so its rejection would otherwise crash the process.
 */
export function disregard(value: unknown): void {
  if (isPromise(value)) value.catch(() => {})
}

/** Also true for a promise of another realm. False for a query builder, whose `then` would run its query. */
export function isPromise(value: unknown): value is Promise<unknown> {
  return value instanceof Promise || (value as Promise<unknown> | null | undefined)?.[Symbol.toStringTag] === 'Promise'
}

/**
 * Polls until the condition holds, or the monotonic clock reaches `untilMs`. Many waits complete within one round trip,
 * so the first poll comes early.
 */
export async function waitUntil(clock: Timers, untilMs: number, condition: () => boolean): Promise<void> {
  for (let ms = 1; !condition() && clock.monotonic() < untilMs; ms = Math.min(2 * ms, CHECK_EVERY_MS))
    await pause(clock, Math.min(ms, untilMs - clock.monotonic()))
}

const CHECK_EVERY_MS = 10

/**
 * The callbacks to run when a signal aborts. All calls with one signal share one listener, because a request handler
 * may pass its signal to many cache calls, and Node warns of a leak above ten listeners.
 *
 * The listener is removed with the last callback, because Node retains a signal from `AbortSignal.any` while it has
 * one.
 */
const listenerOf = new WeakMap<AbortSignal, AbortListener>()

class AbortListener {
  readonly callbacks = new Waiters()

  handleEvent(): void {
    this.callbacks.wakeAll()
  }
}

/** Calls `onAbort` once when the signal aborts, or at once if it already has. The returned function cancels that. */
export function whenAborted(signal: AbortSignal, onAbort: () => void): () => void {
  if (signal.aborted) {
    onAbort()
    return () => {}
  }
  const listener = listenerOf.get(signal) ?? new AbortListener()
  const { callbacks } = listener
  if (callbacks.size === 0) {
    listenerOf.set(signal, listener)
    signal.addEventListener('abort', listener, { once: true })
  }
  // A new function each time: the same `onAbort` given twice must be two entries.
  const callback = (): void => onAbort()
  callbacks.add(callback)
  return () => {
    callbacks.delete(callback)
    if (callbacks.size === 0) signal.removeEventListener('abort', listener)
  }
}

/** Resolves with the result of `work`, or rejects with the signal's reason if it aborts first. The work continues. */
export function orAborted<T>(signal: AbortSignal | undefined, work: () => Promise<T>): Promise<T> {
  if (signal === undefined) return work()
  if (signal.aborted) return Promise.reject(signal.reason)
  return new Promise((resolve, reject) => {
    const cancel = whenAborted(signal, () => reject(signal.reason))
    work().then(resolve, reject).finally(cancel)
  })
}

/**
 * Like `orAborted`, and the waiting caller keeps the process alive. The work must therefore not wait for the
 * application without a deadline, or the process might never exit.
 */
export function unlessAborted<T>(signal: AbortSignal | undefined, work: () => Promise<T>): Promise<T> {
  return awaited(orAborted(signal, work))
}

/**
 * The number of callers in this process that are waiting for a mesh, including the listeners of topics. The sockets and
 * timers of a mesh do not keep a process alive, so its callers have to.
 */
let callerCount = 0
let onCallersChanged = (_hasCallers: boolean): void => {}
let isTimeVirtual = false

/** Sets the function that is called when the first caller begins to wait, and when the last one has finished. */
export function watchCallers(listener: (hasCallers: boolean) => void): void {
  if (!isTimeVirtual) onCallersChanged = listener
}

export function callerBegan(): void {
  if (callerCount++ === 0) onCallersChanged(true)
}

export function callersEnded(count: number): void {
  callerCount -= count
  if (callerCount === 0) onCallersChanged(false)
}

/** Counts the caller of a promise until the promise settles. */
export function awaited<T>(call: Promise<T>): Promise<T> {
  callerBegan()
  call.then(callerEnded, callerEnded)
  return call
}

const callerEnded = (): void => callersEnded(1)

/** Stops waiting callers from keeping the process alive, because virtual time may never advance. */
export function useVirtualTime(): void {
  onCallersChanged(false)
  onCallersChanged = () => {}
  isTimeVirtual = true
}
