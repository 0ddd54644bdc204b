/**
 * Both sides of `explain`, which diagnoses the state of a key. The primary reports its record, running load, backoff,
 * origin gate and latest events. The result is meant for people rather than programs, so its wording may change.
 */
import { decodeTags, NO_TAGS } from '../../base/codec/tags.ts'
import { defaultCodec } from '../../base/codec/values.ts'
import type { KeyHistory } from '../../base/observe/key-history.ts'
import type { LoadReason, MessageOf } from '../../cluster/rpc/messages.ts'
import type { CacheDefinition, Entry, Version } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { freshUntil } from '../../store/lifetime.ts'
import type { StoredRecord } from '../../store/record.ts'
import type { Store } from '../../store/store.ts'
import { stampMs, versionText } from '../../store/version.ts'
import type { LoadBackoffs } from '../loading/backoff.ts'
import { backoffText } from '../loading/load-result-handler.ts'
import type { LoadRules } from '../loading/load-rules.ts'
import type { SingleFlight } from '../loading/single-flight.ts'
import type { OriginGates } from '../origin-limit/gate.ts'
import { notPrimary } from '../primary/read-handler.ts'
import { unexpected } from './call-errors.ts'
import { requestWithRetry } from './request-with-retry.ts'

/** The state of a key, as its primary knows it. All times are comparable with `Date.now()` of the primary. */
export interface Explanation {
  /** The number of the key's partition, as the debug lines of replication list it. */
  readonly partition: number
  /** The primary of the key. */
  readonly primary: string
  /** The primary, then the backups of the key. Only the primary if `entry.withoutBackup` is true. */
  readonly replicas: readonly string[]
  /** A third member that passes on what this process asks the primary, because the path between the two is broken. */
  readonly relay: string | undefined
  /** The stored entry without its value. It is stale from `expiresAt` on, and never returned from `overAt` on. */
  readonly entry:
    | (Omit<Entry<never>, 'value' | 'from'> & {
        readonly bytes: number
        /** When the value was written or its load began. */
        readonly writtenAt: number
        readonly overAt: number
        readonly negative: boolean
        /** True if the value has no backup, because it was loaded while its cache lacked memory. */
        readonly withoutBackup: boolean
      })
    | undefined
  /**
   * When the key was deleted, if the primary still remembers it. Some values that have expired leave the time of their
   * write.
   */
  readonly deletedAt: number | undefined
  /** The running load of the key. */
  readonly load:
    | { readonly member: string; readonly waiters: number; readonly ms: number; readonly reason: LoadReason }
    | undefined
  /** The last loads have failed, and for `leftMs` there is no further one. */
  readonly backOff: { readonly failures: number; readonly leftMs: number; readonly why: string } | undefined
  /** The calls that the primary makes to the origin of this cache, and the circuit breaker. */
  readonly origin: {
    readonly running: number
    readonly queued: number
    /** Above 0 while the circuit breaker is open, once it has refused a load of the primary or of this process. */
    readonly retryAfterMs: number
  }
  /** False if the key filter denies the key, so that it is not loaded. */
  readonly mayExist: boolean
  /** True if the latest write still waits for the origin. */
  readonly originWritePending: boolean
  /** The latest events of the key, oldest first. */
  readonly lastEvents: readonly { readonly at: number; readonly what: string }[]
}

/** The part of an explanation that the primary reports. */
type PrimaryReport = Omit<Explanation, 'partition' | 'primary' | 'replicas' | 'relay'>

const EVENTS_MAX = 24

export interface ExplainerDeps
  extends Pick<Context, 'clock' | 'meshClock' | 'client' | 'server' | 'stats' | 'topology' | 'versions'> {
  readonly store: Store
  readonly singleFlight: SingleFlight
  readonly loadBackoffs: LoadBackoffs
  readonly keyHistory: KeyHistory
  readonly gates: OriginGates
  readonly loadRules: LoadRules
}

export class Explainer {
  readonly #deps: ExplainerDeps

  constructor(deps: ExplainerDeps) {
    this.#deps = deps
    const { server, stats, topology } = deps
    server.answer('explain', (_, request) =>
      topology.primaryOfKey(request.namespace, request.key) === topology.self
        ? this.#explain(request)
        : notPrimary(stats)
    )
  }

  async explain(definition: CacheDefinition, key: string, timeoutMs: number): Promise<Explanation> {
    const { topology, gates } = this.#deps
    const partition = topology.partitionOf(definition.namespace, key)
    const { member: primary, reply } = await requestWithRetry(this.#deps, {
      cache: definition,
      timeoutMs,
      target: () => topology.primaryOf(partition),
      requestTo: () => ({ type: 'explain', namespace: definition.namespace, key })
    })
    if (reply.type !== 'explained') throw unexpected(definition, reply)
    const known = defaultCodec.decode(reply.known) as PrimaryReport
    const replicas = topology.replicasOf(partition, known.entry?.withoutBackup ? 0 : definition.backups)
    // A primary without a loader never requests a permit, so only this member may have seen the breaker open.
    const retryAfterMs = Math.max(known.origin.retryAfterMs, gates.state(definition.namespace).retryAfterMs)
    return {
      ...known,
      origin: { ...known.origin, retryAfterMs },
      partition,
      primary,
      replicas,
      relay: topology.relayOf(primary)
    }
  }

  /** The answer of this member as primary of the key. */
  #explain({ namespace, key }: MessageOf<'explain'>): MessageOf<'explained'> {
    const { store, meshClock, gates, loadRules, keyHistory } = this.#deps
    const found = store.record(namespace, key)
    const record = found !== undefined && found.expiresAtMs > meshClock.now() ? found : undefined
    const known: PrimaryReport = {
      entry: record?.kind === 'value' ? this.#entryOf(record) : undefined,
      deletedAt: record?.kind === 'tombstone' ? this.#wallOf(stampMs(record.stamp)) : undefined,
      load: this.#load(namespace, key),
      backOff: this.#backOff(namespace, key),
      origin: gates.state(namespace),
      mayExist: loadRules.mayExist(namespace, key),
      originWritePending: loadRules.isOriginWritePending(namespace, key),
      lastEvents: keyHistory.of(namespace, key, EVENTS_MAX).map(({ atMs, what }) => ({ at: Math.round(atMs), what }))
    }
    return { type: 'explained', known: defaultCodec.encode(known, { cache: namespace, key }) }
  }

  #entryOf(record: StoredRecord): PrimaryReport['entry'] {
    const { stamp, expiresAtMs: overAtMs, negative, bytes, lifetime } = record
    const expiresAtMs = freshUntil(record)
    return {
      version: versionText(record) as Version,
      writtenAt: this.#wallOf(stampMs(stamp)),
      expiresAt: this.#wallOf(expiresAtMs),
      overAt: this.#wallOf(overAtMs),
      stale: expiresAtMs <= this.#deps.meshClock.now(),
      negative,
      withoutBackup: record.backups === 0 && this.#deps.versions.declared(record.namespace)?.keepsBackups === false,
      bytes: bytes.length,
      tags: decodeTags(lifetime?.tags ?? NO_TAGS)
    }
  }

  #wallOf(meshMs: number): number {
    return Math.round(this.#deps.meshClock.wallOf(meshMs))
  }

  #load(namespace: string, key: string): PrimaryReport['load'] {
    const { singleFlight, clock, topology } = this.#deps
    const load = singleFlight.openLoad(namespace, key)
    if (load === undefined) return undefined
    const { leasedTo, callers, beganMs, reason } = load
    return { member: leasedTo ?? topology.self, waiters: callers, ms: clock.monotonic() - beganMs, reason }
  }

  #backOff(namespace: string, key: string): PrimaryReport['backOff'] {
    const backOff = this.#deps.loadBackoffs.of(namespace, key)
    if (backOff === undefined) return undefined
    const { failures, leftMs } = backOff
    // The further lines hold the error of the loader, for callers. The first line is enough here.
    const [why = ''] = backoffText(backOff).split('\n', 1)
    return { failures, leftMs, why }
  }
}
