/** An election and a cron job count as work of their process, even while they wait for nothing that Node would count. */

const DAY_MS = 86_400_000

/** Keeps the process alive until `work` has completed. Otherwise the mesh would leave in the middle of it. */
export async function keepAliveDuring(work: () => unknown): Promise<void> {
  const timer = setInterval(() => {}, DAY_MS)
  try {
    await work()
  } finally {
    clearInterval(timer)
  }
}
