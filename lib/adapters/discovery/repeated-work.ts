/**
 * Work that a process repeats in a directory for as long as it lives.
 *
 * On a disk that hangs, each call keeps one of Node's four threads. The application needs them for its files, host
 * names, hashes and compression. So calls must not pile up.
 */
import { clearInterval, setInterval } from 'node:timers'

/** The end of the latest work in each directory. */
const lastWork = new Map<string, Promise<unknown>>()

/** The work waits for earlier work in this directory. Each caller has at most one piece of work here. */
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
