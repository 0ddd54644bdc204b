/** A minimal stand-in for a cron library. It knows nothing of the mesh: every process runs every tick. */
import { setTimeout as sleep } from 'node:timers/promises'

export interface Schedule {
  /** Resolves when the tick that is running has finished. No further tick begins. */
  stop(): Promise<void>
}

/** Runs `job` whenever the clock reaches a multiple of `periodMs`. `tick` is that time, so all processes agree on it. */
export function every(periodMs: number, job: (tick: string) => Promise<unknown>): Schedule {
  let isStopped = false
  let running: Promise<unknown> = Promise.resolve()

  async function run(): Promise<void> {
    for (;;) {
      const dueMs = (Math.floor(Date.now() / periodMs) + 1) * periodMs
      await sleep(dueMs - Date.now())
      if (isStopped) return
      const tick = new Date(dueMs).toISOString()
      running = job(tick).catch(error => console.error(`The job for ${tick} has failed:`, error))
      await running
    }
  }

  void run()
  return {
    async stop() {
      isStopped = true
      await running
    }
  }
}
