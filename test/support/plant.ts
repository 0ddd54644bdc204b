/** Plants a bug, so that a test can prove that it would be found. */
import { onTestFinished } from 'vitest'

/**
 * Replaces a method until the test ends. Unlike a spy, it does not store the calls, because a history has millions of
 * them.
 */
export function plant<T, K extends keyof T>(target: T, method: K, bug: T[K]): void {
  const original = target[method]
  target[method] = bug
  onTestFinished(() => {
    target[method] = original
  })
}
