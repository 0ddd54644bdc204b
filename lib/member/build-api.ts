/**
 * The upper half of a member: everything that its own application calls. Reads and writes find their way to the
 * primary, wherever that is.
 */
import { CacheRegistry } from '../api/cache-registry.ts'
import type { FeatureCalls } from '../api/feature-calls.ts'
import { Broadcast } from '../client/broadcast.ts'
import { Explainer } from '../client/explain.ts'
import { Backups, HedgeBudget } from '../client/failover.ts'
import { FlushTracker } from '../client/flush.ts'
import { ReadMany } from '../client/read-many.ts'
import { SessionVersions } from '../client/read-request.ts'
import { Reads } from '../client/reads.ts'
import { WriteClient } from '../client/write.ts'
import type { LoadBackoffs } from '../loading/back-off.ts'
import type { LeasedLoads } from '../loading/leased-loads.ts'
import type { LoadRules } from '../loading/load-rules.ts'
import type { SingleFlight } from '../loading/single-flight.ts'
import type { NearCaches } from '../near-cache/near-caches.ts'
import type { KeyHistory } from '../observe/key-history.ts'
import { ShortTtls } from '../observe/short-ttls.ts'
import type { OriginGates } from '../origin-limit/gate.ts'
import type { Partitions } from '../partition/partitions.ts'
import type { WriteLog } from '../partition/write-log.ts'
import { BackupReads } from '../primary/backup-reads.ts'
import type { ChangeRules } from '../primary/changes.ts'
import { Clears } from '../primary/clears.ts'
import { KeyPages } from '../primary/key-pages.ts'
import type { Primary } from '../primary/primary.ts'
import { ReadHandler } from '../primary/read-handler.ts'
import { WriteHandler } from '../primary/write-handler.ts'
import type { Store } from '../store/store.ts'
import type { Context } from '../topology/context.ts'

/** All modules below the API. */
export interface Serving extends Context {
  readonly store: Store
  readonly writeLog: WriteLog
  readonly partitions: Partitions
  readonly near: NearCaches
  readonly gates: OriginGates
  readonly singleFlight: SingleFlight
  readonly loadBackoffs: LoadBackoffs
  readonly keyHistory: KeyHistory
  readonly calls: FeatureCalls
  readonly changeRules: readonly ChangeRules[]
  readonly loadRules: LoadRules
  readonly primary: Primary
  readonly leasedLoads: LeasedLoads
}

export function buildApi(serving: Serving): {
  readonly caches: CacheRegistry
  readonly reads: Reads
  readonly writeClient: WriteClient
  readonly clears: Clears
} {
  const { random } = serving
  const sessionVersions = new SessionVersions(serving.meshClock)
  const budget = new HedgeBudget()
  const shared = { ...serving, sessionVersions, budget }

  // Requests of other members.
  new ReadHandler(serving)
  const writeHandler = new WriteHandler(serving)
  const backupReads = new BackupReads(serving)
  const clears = new Clears(serving)
  new KeyPages(serving)

  // Reads of this process.
  const backups = new Backups({ ...shared, backupReads })
  const reads = new Reads({ ...shared, backups })
  const readMany = new ReadMany({ ...shared, reads })

  // Writes of this process.
  const flushTracker = new FlushTracker(serving)
  const writeClient = new WriteClient({ ...shared, writeHandler, flushTracker })

  const caches = new CacheRegistry({
    ...{ ...serving, reads, readMany, writeClient, flushTracker },
    broadcast: new Broadcast(serving),
    explainer: new Explainer(serving),
    random: random.fork('updates'),
    shortTtls: new ShortTtls(serving.log)
  })
  return { caches, reads, writeClient, clears }
}
