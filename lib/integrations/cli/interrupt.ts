/** Waits that end with Ctrl-C, for the commands that run until then. */
import { setTimeout as sleep } from 'node:timers/promises'

/** One Ctrl-C may arrive twice within this time: from the terminal, and from `npx`, which passes it on. */
const REPEAT_MS = 1_000

/** Aborts at the first Ctrl-C, SIGTERM or SIGHUP. A later Ctrl-C or SIGTERM terminates the process at once. */
export function interruption(): AbortSignal {
  const controller = new AbortController()
  for (const signal of ['SIGINT', 'SIGTERM'] as const) {
    process.on(signal, function interrupt() {
      controller.abort()
      setTimeout(() => process.off(signal, interrupt), REPEAT_MS).unref()
    })
  }
  // A terminal that closes may send its signal twice.
  process.on('SIGHUP', () => controller.abort())
  return controller.signal
}

/** Resolves after `ms` or when the signal aborts. Its timer keeps the process alive, which an idle mesh does not. */
export async function pause(ms: number, signal: AbortSignal): Promise<void> {
  try {
    await sleep(ms, undefined, { signal })
  } catch (error) {
    if (!signal.aborted) throw error
  }
}
