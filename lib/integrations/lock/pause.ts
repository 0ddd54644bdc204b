/** The pause between two attempts to take a lock. */

/** Resolves early if the signal aborts. A random half is added, so that processes do not ask in step. */
export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  if (signal?.aborted) return Promise.resolve()
  return new Promise(resolve => {
    const end = (): void => {
      clearTimeout(timer)
      signal?.removeEventListener('abort', end)
      resolve()
    }
    const timer = setTimeout(end, ms * (1 + Math.random() / 2))
    signal?.addEventListener('abort', end)
  })
}
