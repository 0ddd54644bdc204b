/** Regions: meshes that tell each other of their changes. `regions.ts` has the overview. */
import type { Modules } from '../../member/build-member.ts'
import type { Feature, Life } from '../../member/feature.ts'
import { Regions } from './regions.ts'

export function regions(modules: Modules): Feature {
  const { weight, regions: others } = modules.settings
  // A member without keys has no changes to tell.
  const sources = weight > 0 ? others : new Map()
  const all = new Regions({ ...modules, sources })
  const calls = {
    flushRegions: (cache: string, acked: number, timeoutMs: number) => all.flush(cache, acked, timeoutMs)
  }
  // It still answers other regions, and passes their changes on.
  if (sources.size === 0) return { calls }
  const refusal = (namespace: string) => {
    const untold = all.untold(namespace)
    return untold && ({ type: 'regionUntold', ...untold } as const)
  }
  return {
    calls,
    changes: { refusal },
    loads: {
      isInformed: () => all.knowsOthers,
      askOutside: (target, onEnd) => all.ask(target, onEnd),
      ttlMsMax: target => all.rowMsMax(target)
    },
    news: all,
    life: lifeOf(all)
  }
}

function lifeOf(all: Regions): Life {
  return {
    joined: () => all.start().then(() => undefined),
    serving: () => all.told(),
    tableChanged: () => all.handedOver(),
    gauges: () => ({ regionLagMs: all.lagMs, regionPartitionsWaiting: all.waiting }),
    report: () => ({ regions: all.lags }),
    stop: () => all.stop()
  }
}
