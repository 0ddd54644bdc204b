/** Calls that wait: for a time, for a condition, or until a signal ends them. Some of them keep this process alive. */

import { Waiters } from './waiters.ts'

interface Timers {
  monotonic(): number
  after(ms: number, fn: () => void): unknown
}

export function pause(clock: Pick<Timers, 'after'>, ms: number): Promise<void> {
  return new Promise(resolve => clock.after(ms, resolve))
}

/** Calls `work` later, but in the async context of now. A promise carries the context, and a callback does not. */
export function inThisContext<T>(work: (value: T) => void): (value: T) => void {
  let call = (_: T): void => {}
  const called = new Promise<T>(resolve => {
    call = resolve
  })
  void called.then(work)
  return call
}

/** The result of the work, or undefined if the time is up first. The work itself goes on. */
export function within<T>(clock: { after(ms: number, fn: () => void): () => void }, ms: number, work: Promise<T>) {
  return new Promise<T | undefined>((resolve, reject) => {
    const disarm = clock.after(ms, () => resolve(undefined))
    work.then(resolve, reject).finally(disarm)
  })
}

/** A promise is no value, and the error says so. Nobody awaits it then, and its rejection would crash the process. */
export function disregard(value: unknown): void {
  if (isPromise(value)) value.catch(() => {})
}

/** Also true for a promise of another realm. False for a query builder, whose `then` would run its query. */
export function isPromise(value: unknown): value is Promise<unknown> {
  return value instanceof Promise || (value as Promise<unknown> | null | undefined)?.[Symbol.toStringTag] === 'Promise'
}

/**
 * Asks until it is so, or the time of the monotonic clock is `untilMs`. Many waits complete with one round trip, so it
 * asks soon.
 */
export async function waitUntil(clock: Timers, untilMs: number, isSo: () => boolean): Promise<void> {
  for (let ms = 1; !isSo() && clock.monotonic() < untilMs; ms = Math.min(2 * ms, CHECK_EVERY_MS))
    await pause(clock, Math.min(ms, untilMs - clock.monotonic()))
}

const CHECK_EVERY_MS = 10

/**
 * The functions to call when a signal aborts. All calls with one signal share one listener on it. A request handler may
 * make eleven cache calls with its signal. With eleven listeners Node would warn of a leak that is none.
 *
 * The listener goes with the last call. Node keeps a signal of `AbortSignal.any` in memory while it has a listener.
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

/** The result of the work, or a rejection with the reason of the signal if that comes first. The work itself goes on. */
export function orAborted<T>(signal: AbortSignal | undefined, work: () => Promise<T>): Promise<T> {
  if (signal === undefined) return work()
  if (signal.aborted) return Promise.reject(signal.reason)
  return new Promise((resolve, reject) => {
    const cancel = whenAborted(signal, () => reject(signal.reason))
    work().then(resolve, reject).finally(cancel)
  })
}

/**
 * The same, and the caller is counted as long as it waits. So the work must not wait for the application without a
 * deadline, or the process might never exit.
 */
export function unlessAborted<T>(signal: AbortSignal | undefined, work: () => Promise<T>): Promise<T> {
  return awaited(orAborted(signal, work))
}

/**
 * The number of callers in this process that wait for a mesh. The timers of a mesh keep no process alive, but some
 * calls complete only by a timer. So a process that runs out of work asks `hasCallers` before it exits.
 */
let callerCount = 0
let isTimeVirtual = false

export function hasCallers(): boolean {
  return callerCount > 0 && !isTimeVirtual
}

export function callerBegan(): void {
  callerCount++
}

export function callersEnded(count: number): void {
  callerCount -= count
}

/** Counts the caller of a promise until the promise settles. */
export function awaited<T>(call: Promise<T>): Promise<T> {
  callerBegan()
  call.then(callerEnded, callerEnded)
  return call
}

const callerEnded = (): void => callersEnded(1)

/** Callers now wait in virtual time, which may never go on. From here on none of them keeps the process alive. */
export function useVirtualTime(): void {
  isTimeVirtual = true
}
