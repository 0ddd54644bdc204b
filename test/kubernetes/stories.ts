/** What operators do, and what happens to them. Each story begins and ends with the five ready pods of the guide. */
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { manifestsOf } from './guide.ts'
import type { Namespace, Pod } from './namespace.ts'
import type { Traffic } from './traffic.ts'

export const PODS = 5
/** Longer than `preStop`, so that SIGTERM arrives before the program calls `createMesh`. */
const SLOW_BOOT_MS = 12_000
/** A pod that has ignored its SIGTERM stays for the whole grace period of 330 s. */
const EARLY_STOP_MS_MAX = 30_000
const EXIT_CODE_OF_SIGKILL = 137

export interface Story {
  /** Runs before the cache is filled. */
  readonly prepare?: (namespace: Namespace) => Promise<void>
  readonly play: (namespace: Namespace, traffic: Traffic) => Promise<void>
  /** Requests may fail with this message, which is not the fault of the cache. */
  readonly allowedFailure?: string
}

async function rollOut(namespace: Namespace, command: string, workload = 'deployment/shop'): Promise<void> {
  await namespace.kubectl(`rollout ${command} ${workload}`)
  await namespace.kubectl(`rollout status ${workload}`)
  await namespace.settle(PODS)
}

async function scale(namespace: Namespace, count: number, workload = 'deployment/shop'): Promise<void> {
  await namespace.kubectl(`scale ${workload} --replicas=${count}`)
  await namespace.settle(count)
}

function configureBackend(namespace: Namespace, setting: string): Promise<unknown> {
  return namespace.request(`pods/backend:8080/proxy/${setting}`)
}

export const STORIES: Readonly<Record<string, Story>> = {
  rollout: { play: namespace => rollOut(namespace, 'restart') },

  'bad-release': {
    async play(namespace) {
      const hasCrashedTwice = ({ status }: Pod): boolean => (status.containerStatuses?.[0]?.restartCount ?? 0) >= 2
      await namespace.kubectl('set env deployment/shop IS_BAD=1')
      await namespace.until('a crash loop', pods => pods.some(hasCrashedTwice))
      await rollOut(namespace, 'undo')
    }
  },

  scaling: {
    async play(namespace) {
      for (const count of [8, 2, 1, PODS]) await scale(namespace, count)
    }
  },

  'early-stop': {
    async play(namespace) {
      await configureBackend(namespace, `boot-delay/${SLOW_BOOT_MS}`)
      await namespace.kubectl('scale deployment/shop --replicas=8')
      await namespace.until('8 running pods', pods => pods.filter(pod => pod.status.phase === 'Running').length === 8)
      const stoppedAtMs = performance.now()
      await scale(namespace, PODS)
      await configureBackend(namespace, 'boot-delay/0')
      if (performance.now() - stoppedAtMs > EARLY_STOP_MS_MAX) throw new Error('The new pods have ignored SIGTERM.')
    }
  },

  drain: {
    async play(namespace) {
      const byNode = Map.groupBy(await namespace.pods(), pod => pod.spec.nodeName)
      const [node] = [...byNode].sort(([, a], [, b]) => b.length - a.length).map(([name]) => name)
      // With this label, the drain evicts no pods of other namespaces.
      await namespace.kubectl(`label pods --selector app=shop ${namespace.name}=drained`)
      try {
        await namespace.kubectl(`drain ${node} --pod-selector ${namespace.name}=drained`)
      } finally {
        await namespace.kubectl(`uncordon ${node}`)
      }
      await namespace.settle(PODS)
    }
  },

  'oom-kill': {
    // Kubernetes sends requests to the dead pod until it has noticed its end.
    allowedFailure: 'no pod has answered',
    async play(namespace) {
      const wasKilled = ({ status }: Pod): boolean =>
        status.containerStatuses?.[0]?.lastState.terminated?.exitCode === EXIT_CODE_OF_SIGKILL
      await namespace.request('services/shop:http/proxy/leak/0')
      await namespace.until('an OOM kill', pods => pods.some(wasKilled))
      await namespace.settle(PODS)
    }
  },

  'secret-rotation': {
    async play(namespace) {
      const old = atob(await namespace.kubectl('get secret shop-mesh --output jsonpath={.data.secret}'))
      const secret = randomUUID()
      await namespace.setSecret('shop-mesh', { secret, 'old-secret': old })
      await rollOut(namespace, 'restart')
      await namespace.setSecret('shop-mesh', { secret })
      await rollOut(namespace, 'restart')
    }
  },

  'database-outage': {
    allowedFailure: 'the database is down',
    async play(namespace, traffic) {
      await configureBackend(namespace, 'database/down')
      await rollOut(namespace, 'restart')
      await configureBackend(namespace, 'database/up')
      if (traffic.failures.length === 0) throw new Error('Expected the outage to fail the writes of products.')
      // The pods reconnect to the witness meanwhile, and failed loads end their backoff.
      await sleep(10_000)
    }
  },

  // It replaces the Deployment, so it comes last.
  'stateful-set': {
    async prepare(namespace) {
      await namespace.kubectl('delete deployment/shop')
      await namespace.settle(0)
      await namespace.apply(...manifestsOf('StatefulSet'))
      await namespace.settle(PODS)
    },
    async play(namespace, traffic) {
      await rollOut(namespace, 'restart', 'statefulset/shop')
      await traffic.stop()
      await scale(namespace, 0, 'statefulset/shop')
      await scale(namespace, PODS, 'statefulset/shop')
      traffic.start()
    }
  }
}
