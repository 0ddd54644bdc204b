/**
 * The clock, randomness, async context and log of a member that runs in Node.
 *
 * Clocks, timers and `Math.random` are taken when this module loads. So the tests of an application may replace them.
 * This neither freezes its member nor makes all members choose alike.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { randomFillSync } from 'node:crypto'
import { performance } from 'node:perf_hooks'
import { clearTimeout, setImmediate, setTimeout } from 'node:timers'
import { isPromise } from '../base/async.ts'
import type { Cancel, Clock, Detach, Logger, Random } from '../base/ports/runtime.ts'
import { printable } from '../base/printable.ts'
import { errorText } from '../base/thrown.ts'
import { TIMER_MS_MAX } from '../base/units.ts'

const monotonicMs = performance.now.bind(performance)
const wallMs = Date.now.bind(Date)
const startTimer = setTimeout
const stopTimer = clearTimeout
const nextTurn = setImmediate
const nextTick = process.nextTick.bind(process)
const nextJob = queueMicrotask

/** A timer that is so late fires after a turn in which this process was blocked. */
const LATE_MS = 50

/** A longer timer gets a millisecond more. Otherwise it would often fire too early, and wake the process twice. */
const LONG_MS = 100

/**
 * The clock of this process. Its timers do not keep the process alive; `keepAliveWhile` does that for calls under
 * way.
 *
 * Not promised: that a timer is on time. A busy event loop delays it.
 */
export function nodeClock(): Clock {
  const defer = (fn: () => void): void => void nextTurn(fn)
  return { monotonic: () => monotonicMs(), wall: () => wallMs(), cpuMs, after, defer }
}

function cpuMs(): number {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1_000
}

function after(ms: number, fn: () => void): Cancel {
  const dueMs = monotonicMs() + ms
  let isCancelled = false
  let timer = arm(ms < LONG_MS ? ms : ms + 1)

  // A timer above the limit would fire at once, so a long wait takes several timers. Node warns of a negative one.
  function arm(waitMs: number) {
    return startTimer(onTimer, Math.min(Math.max(0, Math.ceil(waitMs)), TIMER_MS_MAX)).unref()
  }

  // Node's timers count whole milliseconds of another clock, and may fire up to one too early by this one. The core
  // would then find its deadline not reached, set a new timer and spin. So the rest is waited for here.
  function onTimer() {
    const leftMs = dueMs - monotonicMs()
    if (leftMs > 0) timer = arm(leftMs)
    else if (leftMs > -LATE_MS) fn()
    // Node runs timers before it reads sockets. The answer for which this timer has waited may be there already.
    else nextTurn(() => isCancelled || fn())
  }

  return () => {
    isCancelled = true
    stopTimer(timer)
  }
}

const BUSY_CHECK_MS = 20

let isExitWatched = false
const reasonsToStay = new Set<() => boolean>()

/**
 * Keeps this process alive while callers wait for a mesh, or while a disk lacks the last changes. The timers of a mesh
 * do not do that, but some calls complete only by a timer. Node would then exit with code 13 and without a message. A mesh
 * at rest keeps nothing alive.
 */
export function keepAliveWhile(isBusy: () => boolean): Cancel {
  if (!isExitWatched)
    process.on('beforeExit', () => {
      if ([...reasonsToStay].some(applies => applies())) setTimeout(() => {}, BUSY_CHECK_MS)
    })
  isExitWatched = true
  reasonsToStay.add(isBusy)
  return () => reasonsToStay.delete(isBusy)
}

const exitSteps = new Set<() => void>()

function runExitSteps(): void {
  for (const step of exitSteps) step()
}

/**
 * Runs a synchronous step when this process exits: after `process.exit()`, an uncaught error or an empty event loop, but
 * not when a signal terminates it. All steps share one listener, because Node warns of more than ten.
 */
export function atExit(step: () => void): Cancel {
  if (exitSteps.size === 0) process.on('exit', runExitSteps)
  exitSteps.add(step)
  return () => {
    exitSteps.delete(step)
    if (exitSteps.size === 0) process.off('exit', runExitSteps)
  }
}

/**
 * Captures the async context in which it is called, usually that of the start of the mesh. The result runs functions in
 * this context. They do not see the AsyncLocalStorage of a request.
 */
export function detachHere(): Detach {
  const inThisContext = AsyncLocalStorage.snapshot()
  return fn => inThisContext(fn)
}

/**
 * The logger for an application that gives none. Warnings and errors become process warnings. Node prints them to
 * stderr, and an application can listen to them. Other lines are dropped. Nothing goes to stdout, which may be the
 * output of a program.
 */
export function nodeLog(): Logger {
  return { debug: () => {}, info: () => {}, warn, error: (o, message) => warn(o, message, stackOf(o)) }
}

/** The logger of an application may throw or reject. That must not stop anything, so the line goes to `nodeLog`. */
export function safeLog(log: Logger): Logger {
  let hasThrown = false
  const at = (level: keyof Logger) => (o: object, message: string) => {
    const failed = (error: unknown): void => {
      // A broken logger throws for each line, so only its first error is told.
      if (!hasThrown) warn({ code: 'CACHEMESH_LOGGER' }, `the logger of the option log has thrown: ${errorText(error)}`)
      hasThrown = true
      nodeLog()[level](o, message)
    }
    try {
      const result: unknown = log[level](o, message)
      if (isPromise(result)) result.catch(failed)
    } catch (error) {
      failed(error)
    }
  }
  return { debug: at('debug'), info: at('info'), warn: at('warn'), error: at('error') }
}

const WARNING_TYPE = 'CacheMeshWarning'

function warn(o: object, message: string, detail?: string): void {
  const code = codeOf(o)
  process.emitWarning(message, { type: WARNING_TYPE, ...(code && { code }), ...(detail && { detail }) })
}

/** A thread sends the stack as a string. The lines are indented, so none looks like a separate warning. */
function stackOf({ err }: { readonly err?: unknown }): string | undefined {
  const stack = err instanceof Error ? err.stack : err
  if (typeof stack !== 'string') return undefined
  return stack
    .split('\n')
    .map(line => `  ${printable(line)}`)
    .join('\n')
}

/** The stable code of a log line, or else that of the error in it. */
function codeOf(o: object): string | undefined {
  if ('code' in o && typeof o.code === 'string') return o.code
  if ('err' in o && typeof o.err === 'object' && o.err !== null) return codeOf(o.err)
  return undefined
}

const float = Math.random

/** Random words of the system. A call for each of them would take a microsecond. */
const words = new Uint32Array(1_024)
let wordsUsed = words.length

/** Like `Math.random`, but nobody can compute it from earlier numbers, which an application may publish. */
function secretFloat(): number {
  if (wordsUsed === words.length) {
    randomFillSync(words)
    wordsUsed = 0
  }
  const high = (words[wordsUsed++] as number) >>> 5
  const low = (words[wordsUsed++] as number) >>> 6
  return (high * 2 ** 26 + low) / 2 ** 53
}

const platformRandom: Random = {
  float: () => float(),
  integer: belowExclusive => Math.floor(secretFloat() * belowExclusive),
  // Draws of the platform do not depend on each other, so all streams may be the same.
  fork: () => platformRandom
}

/** Randomness from the platform. Not promised: that it can be replayed, or that nobody can guess a `float`. */
export function nodeRandom(): Random {
  return platformRandom
}

/** Resolves after a turn of the event loop. */
export function turn(): Promise<void> {
  return new Promise(resolve => nextTurn(resolve))
}

/** So often, the simulator lets the event loop turn. Otherwise nothing else in this process would go on. */
const TURN_EVERY = 256
let drains = 0

/**
 * Resolves when all promise jobs that are due have run. The simulator waits for it after each of its steps. Node runs a
 * tick from a promise job after all others, and that is much faster than a turn of the event loop.
 */
export function drained(): Promise<void> {
  if (++drains % TURN_EVERY === 0) return turn()
  return new Promise(resolve => nextJob(() => nextTick(resolve)))
}
