/**
 * A rolling deploy in the simulator, as Kubernetes performs it with the manifests of the guide. Nothing but the `ready`
 * of the new processes paces it: the next one starts without waiting for the old one to end.
 */
import type { Cluster } from '../../lib/testing.ts'
import { mesh } from './scenario.ts'

/** From the creation of a pod until its program calls `createMesh`. */
const BOOT_MS = 2_000
/** The mean wait for the next readiness probe. */
const PROBE_MS = 1_000
const PRE_STOP_MS = 5_000

interface RollingDeploy {
  readonly pairs: readonly (readonly [old: number, fresh: number])[]
  /** The number of new processes that may be starting at a time. */
  readonly surge: number
  /** The share of a core that a process uses while it gets requests. */
  readonly cpu: number
  /** Called when a new process begins to get requests. */
  readonly serve?: (index: number) => void
  /** Ends an old process, after its `preStop`. */
  readonly stop: (index: number) => Promise<void>
}

export async function replaceInTurn(t: Cluster, { pairs, surge, cpu, serve, stop }: RollingDeploy): Promise<void> {
  const remaining = pairs.values()
  const stops: Promise<void>[] = []
  const terminate = async (index: number): Promise<void> => {
    await t.sleep(PRE_STOP_MS)
    t.useCpu(index, 0)
    await stop(index)
  }
  const replaceNext = async (): Promise<void> => {
    for (const [old, fresh] of remaining) {
      await startUntilReady(t, fresh)
      t.useCpu(fresh, cpu)
      serve?.(fresh)
      stops.push(terminate(old))
    }
  }
  await Promise.all(Array.from({ length: surge }, replaceNext))
  await Promise.all(stops)
}

async function startUntilReady(t: Cluster, index: number): Promise<void> {
  await t.sleep(BOOT_MS)
  t.restart(index)
  await new Promise(resolve => mesh(t, index).on('ready', resolve))
  // The program of the guide serves after this timeout too.
  await Promise.allSettled([mesh(t, index).ready({ warm: 0.9, timeout: '40s' })])
  await t.sleep(PROBE_MS)
}
