/** Lets real or simulated time pass until the condition holds. If that takes too long, it throws the description. */
export type Settle = (condition: () => boolean, description: string) => Promise<void>

/** An event that has not happened by then will not happen. It is no measure of speed, so it is long. */
const REAL_MS_MAX = 120_000
const POLL_MS = 2

/** For adapters that run in real time. */
export const settleInRealTime: Settle = async (condition, description) => {
  for (const endMs = performance.now() + REAL_MS_MAX; performance.now() < endMs;) {
    if (condition()) return
    await new Promise(resolve => setTimeout(resolve, POLL_MS))
  }
  throw new Error(`did not happen within ${REAL_MS_MAX} ms: ${description}`)
}

/** Awaits a promise while time passes. Simulated time passes only inside `settle`. */
export async function during<T>(settle: Settle, promise: Promise<T>, description: string): Promise<T> {
  let settled = false
  const mark = () => {
    settled = true
  }
  promise.then(mark, mark)
  await settle(() => settled, description)
  return promise
}
