/** The identity of a member, and the services that all its modules share: clocks, randomness, metrics and logs. */

import type { CacheEventBus } from '../../base/observe/cache-events.ts'
import type { ThrottledLog } from '../../base/observe/log.ts'
import type { Stats } from '../../base/observe/stats.ts'
import type { Compressor } from '../../base/ports/compressor.ts'
import type { PubSub } from '../../base/ports/pubsub.ts'
import type { Clock, Detach, Logger, Random } from '../../base/ports/runtime.ts'
import type { Tracing } from '../../base/ports/tracing.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { MeshClock } from '../../store/version.ts'

export interface Runtime {
  readonly self: PeerId
  /** A random number that distinguishes this process from an earlier one with the same member id. */
  readonly instanceId: number
  /** The name of the mesh. */
  readonly mesh: string
  /** Empty if there is only one region. */
  readonly region: string
  readonly clock: Clock
  readonly meshClock: MeshClock
  readonly random: Random
  readonly detach: Detach
  readonly compressor: Compressor
  readonly pubsub: PubSub
  readonly stats: Stats
  readonly tracing: Tracing
  readonly log: Logger
  readonly throttledLog: ThrottledLog
  readonly cacheEvents: CacheEventBus
  /** The timeout of a request to another member. */
  readonly timeoutMs: number
  readonly tombstoneTtlMs: number
}
