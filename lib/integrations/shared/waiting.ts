/**
 * Limits on how long a request waits for its cache. When a member hangs, calls for its keys take a few seconds, until
 * another member takes over. A page is served sooner without them: a late read is a miss, and a late write continues in
 * the background.
 *
 * Deletes have no such limit, because their callers rely on the old value being gone.
 */
import type { CallOptions, Mesh } from '../../index.ts'

export const WAIT_MS_MAX = 500

/** The options of a read. It gets a millisecond more for each key, so that a long list is not late in a healthy mesh. */
export function briefRead(keys = 0): CallOptions {
  return { timeout: WAIT_MS_MAX + keys }
}

/** Settles with the write, or resolves when it is late. If it fails after that, the mesh logs a warning. */
export async function briefWrite(mesh: Mesh, library: string, writing: Promise<unknown>): Promise<void> {
  const done = writing.then(() => true)
  if (await within(WAIT_MS_MAX, done)) return
  done.catch(error => mesh.reportFallback(`${library} has not stored a value, and may keep the old one`, error))
}

/** The result of the work, or undefined if the time is up first. */
export function within<T>(ms: number, work: Promise<T>): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => resolve(undefined), ms).unref()
    void work.then(resolve, reject).finally(() => clearTimeout(timer))
  })
}
