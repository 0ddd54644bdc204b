/** Regions: separate meshes that replicate their changes to each other. `regions.ts` has the overview. */
import type { Modules } from '../../member/build-member.ts'
import type { Feature } from '../../member/feature.ts'
import { Regions } from './regions.ts'

export function regions(modules: Modules): Feature {
  const { weight, region, regions: others } = modules.settings
  // A member without keys has no changes to send.
  const sources = weight > 0 ? others : new Map()
  const all = new Regions({ ...modules, sources, others: [...others.keys()] })
  const calls = {
    waitForRegions: (cache: string, acked: number, timeoutMs: number) => all.waits.run(cache, acked, timeoutMs)
  }
  if (region === '') return { calls }
  // Such a member still forwards the changes of other regions and sends heartbeats, or they would drop its link.
  if (sources.size === 0) {
    const joined = async (): Promise<undefined> => {
      all.contacts.start()
    }
    return { calls, lifecycle: { joined, stop: () => all.stop() } }
  }
  return {
    calls,
    changes: { refusal: namespace => all.refusal(namespace) },
    loads: {
      hasAllForeignChanges: () => all.knowsOthers,
      requestFromOutside: (target, onEnd) => all.requestValue(target, onEnd),
      ttlMsMax: (target, beganMs) => all.rowMsMax(target, beganMs)
    },
    changeFeed: all,
    lifecycle: all
  }
}
