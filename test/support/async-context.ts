/** The async context of a caller, for tests that check who sees it. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { onTestFinished } from 'vitest'

/**
 * A storage that ends with its test. Before Node 24, each storage in use slows all promises of its process down. Test files
 * share their processes, so the later ones would pay for it.
 */
export function asyncContext(): AsyncLocalStorage<string> {
  const storage = new AsyncLocalStorage<string>()
  onTestFinished(() => storage.disable())
  return storage
}
