/** Persistence: a member writes its records to files, and restores them after a restart (`persistence.ts`). */

import type { Disk } from '../../base/ports/disk.ts'
import type { MakeFeature } from '../../member/build-member.ts'
import { Persistence } from './persistence.ts'

export function persistOn(disk: Disk): MakeFeature {
  return modules => {
    const persistence = new Persistence({ ...modules, disk })
    const { writer } = persistence
    return {
      lifecycle: {
        joined: () => persistence.restore(),
        allowsWeight: () => !persistence.isReturning,
        gauges: () => ({ diskBytes: writer.bytes, diskLagMs: writer.lagMs }),
        resigned: () => writer.close(),
        hasPendingWork: () => writer.hasPendingWork,
        stop: () => writer.stop()
      }
    }
  }
}
