/**
 * Serializes the periodic file operations of a process in a directory.
 *
 * On a disk that hangs, each call blocks one of the four threads in Node's pool, which the application needs for files,
 * DNS, hashes and compression. Calls must therefore not pile up.
 */
import { clearInterval, setInterval } from 'node:timers'

/** For each directory, the promise of the last queued work. */
const lastWork = new Map<string, Promise<unknown>>()

/** Runs `work` after all earlier work in this directory. Each caller queues at most one piece of work. */
export function oneAtATime<T>(dir: string, work: () => Promise<T>): Promise<T> {
  const result = (lastWork.get(dir) ?? Promise.resolve()).then(work)
  lastWork.set(dir, Promise.allSettled([result]))
  return result
}

/** Repeats the work unless it still runs. The returned function stops that, and waits for work that has begun. */
export function repeat(everyMs: number, work: () => Promise<void>): () => Promise<void> {
  let running: Promise<void> | undefined
  const timer = setInterval(() => {
    running ??= work().finally(() => {
      running = undefined
    })
  }, everyMs).unref()
  return async () => {
    clearInterval(timer)
    await running
  }
}
