/**
 * Runs a last, synchronous step before the process ends, without changing when or how it ends.
 *
 * Node emits 'exit' after `process.exit()`, an uncaught error and an empty event loop, but not for a signal that terminates
 * the process. A listener for the signal would prevent the termination. So the listener here stands in for the default
 * action, and steps aside while the application has one of its own.
 */
import { constants } from 'node:os'

const SIGNALS = ['SIGTERM', 'SIGINT'] as const

/** `lastStep` may be called more than once. */
export function beforeProcessEnds(lastStep: () => void): void {
  process.on('exit', lastStep)
  for (const signal of SIGNALS) beforeTermination(signal, lastStep)
}

function beforeTermination(signal: (typeof SIGNALS)[number], lastStep: () => void): void {
  // Prepended, because a `once` listener is removed before it runs, and a later `listenerCount` would miss it.
  process.prependListener(signal, onSignal)

  function onSignal(): void {
    if (process.listenerCount(signal) > 1) return stepAside()
    lastStep()
    process.off(signal, onSignal)
    process.kill(process.pid, signal)
    // PID 1 of a container ignores the signal, but must not keep running after the last step.
    process.exit(128 + constants.signals[signal])
  }

  /**
   * Libraries such as signal-exit act only if theirs is the only listener. They remove it and send the signal again, as
   * Nest does after its shutdown hooks. By then, the listener here is back.
   */
  function stepAside(): void {
    process.off(signal, onSignal)
    process.on('removeListener', function comeBack() {
      if (process.listenerCount(signal) > 0) return
      process.off('removeListener', comeBack)
      process.prependListener(signal, onSignal)
    })
  }
}
