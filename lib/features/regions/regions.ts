/**
 * Connects this region to the others, each of which has a mesh of its own (regions.md). A change in one region
 * invalidates the key's value in all others.
 *
 *   write ─▶ primary here ─▶ follower ─▶ contact there ─▶ primary there: the value is dropped; the next read loads it
 *
 * Changes cannot loop, because the receiving primary does not mark its record as one to send to other regions.
 */
import type { MemberStats } from '../../api/mesh.ts'
import { waitUntil } from '../../base/async.ts'
import type { Gauges } from '../../base/observe/stats.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { LoadResult } from '../../cache/loading/load-result.ts'
import type { ClearHandler } from '../../cache/primary/clear-handler.ts'
import type { Primary } from '../../cache/primary/primary.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import { CHANGES_MAX } from '../../cluster/rpc/region-messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Lifecycle } from '../../member/feature.ts'
import type { Replicator } from '../../replication/replicator.ts'
import type { ChangeFeed } from '../../store/memory-limit.ts'
import { type RangeTombstone, RangeTombstones, type TombstoneTarget } from '../../store/range-tombstones.ts'
import { ASIDE, type StoredRecord } from '../../store/record.ts'
import { fetchesFromRegions, sendsValues } from '../../store/region-mode.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { Store } from '../../store/store.ts'
import { CLOCKS_APART_STAMPS, stampMs, stampOf } from '../../store/version.ts'
import { Checkpoints, CURSORS_MAX } from './checkpoints.ts'
import { Contacts, type ContactsDeps } from './contacts.ts'
import type { Progress } from './cursors.ts'
import { ForeignChanges, REPLICA_MS_MAX } from './foreign-changes.ts'
import { Gateway, type GatewayDeps } from './gateway.ts'
import { changedIn, modeOf, RegionFollower, withFirstStamp } from './region-follower.ts'
import { type ForeignValue, mustLoadAlone, requestInTurn } from './region-reads.ts'
import { RegionStart } from './region-start.ts'
import { RegionWaits } from './region-waits.ts'

const TICK_MS = 1_000
/**
 * Ticks between two announcements of the cursors. After a crash, the next primary resends the changes since the last.
 */
const ANNOUNCE_TICKS = 5
/** The lag at which a warning is logged. A shorter interruption needs no attention from an operator. */
const LAG_MS_MAX = 30_000
/** How long after its start an application is expected to have declared its caches. */
const DECLARED_MS_MAX = 5_000
/** Maximum time for which readiness waits for the changes of other regions. */
const READY_MS_MAX = 10_000
/**
 * Maximum time for sending the last changes when a region shuts down. Without a limit it could wait forever, if callers
 * keep writing or the other region has no data member.
 */
const LAST_MS_MAX = 5_000
/** Older tombstones of the store are not sent. A starting member may receive so many that they would be folded. */
const NEW_CLEAR_MS_MAX = 60_000

export interface RegionsDeps
  extends ContactsDeps,
    Omit<GatewayDeps, 'store' | 'replicator' | 'changes' | 'knowsAllBut'>,
    Context {
  /** The names of all other regions. A member without keys has no `sources` for them. */
  readonly others: readonly string[]
  readonly primary: Primary
  readonly store: Store
  readonly replicator: Replicator
  readonly clearHandler: Pick<ClearHandler, 'softened'>
}

export class Regions implements ChangeFeed, Lifecycle {
  readonly #deps: RegionsDeps
  readonly contacts: Contacts
  readonly #followers: readonly RegionFollower[]
  readonly waits: RegionWaits
  readonly #start: RegionStart
  readonly checkpoints: Checkpoints
  /**
   * Other regions may have keys that this one lacks, so a soft clear is a plain clear for their values (regions.md R4).
   */
  readonly #softClears: RangeTombstones
  /** The regions for which a lag warning has been logged. */
  readonly #late = new Set<string>()
  /** The application has declared its caches by then. */
  #declaredByMs = Number.POSITIVE_INFINITY
  #hasStarted = false
  #hasAwaitedCaches = false
  #sendsUntilMs: number | undefined
  #cancelTick: Cancel = () => {}
  #ticks = 0

  constructor(deps: RegionsDeps) {
    this.#deps = deps
    this.#softClears = new RangeTombstones(deps.tombstoneTtlMs, deps.stats, tombstone => this.#softened(tombstone))
    const followerOf = (region: string): RegionFollower | undefined => this.#followerOf(region)
    const awaitsCaches = (): boolean => {
      this.#hasAwaitedCaches = true
      return deps.clock.monotonic() < this.#declaredByMs
    }
    const knowsAllBut = (asker: string | undefined): boolean =>
      deps.others.every(region => region === asker || this.contacts.isSteadyIn(region))
    const changes = new ForeignChanges({ ...deps, followerOf, awaitsCaches, softClears: this.#softClears })
    new Gateway({ ...deps, knowsAllBut, changes })
    const contacts = new Contacts(deps)
    this.contacts = contacts
    this.#followers = [...deps.sources.keys()].map(
      region => new RegionFollower({ ...deps, contacts, ownRegion: deps.region, region })
    )
    this.waits = new RegionWaits({ ...deps, followers: this.#followers })
    this.#start = new RegionStart({ ...deps, contacts, followers: this.#followers, waits: this.waits })
    this.checkpoints = new Checkpoints({ ...deps, followers: this.#followers })
    if (this.#followers.length > 0) this.#follow()
  }

  #follow(): void {
    const { store, replicator, links, clearHandler } = this.#deps
    const followers = this.#followers
    store.tombstoneAdded.on(tombstone => this.#cleared(tombstone))
    clearHandler.softened.on(tombstone => this.#softClears.add(tombstone, tombstone.atMs))
    replicator.logGrown.on(record => {
      for (const follower of followers) follower.grown(record.partition)
    })
    replicator.lost.on(({ record }) => this.#lost(record))
    links.contactUp.on(() => this.#look())
    links.up.on(({ peer }) => this.#announcePositions([peer], true))
    links.listen(['regionPositions'], (peer, notice) => this.#followerOf(notice.region)?.handleProgress(peer, notice))
  }

  /**
   * Sets aside a change that has lost in a merge of logs, because the winner, such as a loaded value, may not be sent
   * to other regions. With copies that is unnecessary, because some region sends the winner (regions.md R3).
   */
  #lost(change: StoredRecord): void {
    const { store, primary } = this.#deps
    const { namespace, key, stamp } = change
    const mode = modeOf(this.#deps, namespace) ?? change.regions
    if (mode === 'none' || sendsValues(mode) || key.startsWith(ASIDE)) return
    if (store.stampOf(namespace, ASIDE + key) < stamp) primary.changeApplier.keepAside(change)
  }

  /**
   * A soft clear reaches only data members and is in no store, so it is sent to joining members, which may outlast
   * them.
   */
  #softened(tombstone: RangeTombstone): void {
    if (tombstone.isFolded || modeOf(this.#deps, tombstone.namespace) === 'none') return
    this.#cleared(tombstone)
    const joining = this.#deps.topology.members().filter(({ weight, nextWeight }) => weight === 0 && nextWeight > 0)
    const peers = joining.map(({ id }) => id)
    for (const { region, sinceMs } of this.#followers)
      this.#post(peers, { region, sinceMs, positions: [], tombstones: [tombstone] })
  }

  #cleared(tombstone: RangeTombstone): void {
    const { namespace, atMs, foreignStamp } = tombstone
    const lateMs = this.#deps.tombstoneTtlMs / 2
    // Old tombstones are not sent, because a region that has forgotten a clear would take it for a new one. The old
    // clears that it really lacks are listed by checkpoints and peers.
    if (this.#deps.meshClock.now() - atMs > Math.min(lateMs, NEW_CLEAR_MS_MAX)) return
    // A third region may have forgotten a late clear, and taken older copies from this one since (regions.md R4).
    const isForRegions =
      foreignStamp === undefined || (this.#followers.length > 1 && atMs - stampMs(foreignStamp) > lateMs)
    // A folded tombstone covers more than was cleared. The followers keep the exact ones (regions.md R4).
    if (!isForRegions || tombstone.isFolded || modeOf(this.#deps, namespace) === 'none') return
    for (const follower of this.#followers) follower.cleared(withFirstStamp(tombstone))
  }

  isUnacknowledged(namespace: string, partition: number, position: number): boolean {
    if (modeOf(this.#deps, namespace) === 'none') return false
    return this.#followers.some(follower => follower.cursors.isUnacknowledged(partition, position))
  }

  forgotten(namespace: string, partition: number, position: number): void {
    if (!this.#hasStarted) return this.checkpoints.dropped({ namespace, partition, position })
    for (const follower of this.#followers)
      if (follower.cursors.isUnacknowledged(partition, position)) follower.forgotten(partition, [namespace])
    // Only this member knows of the loss, so announce the cursors with the next tick.
    this.#ticks = 0
  }

  #followerOf(region: string): RegionFollower | undefined {
    return this.#followers.find(follower => follower.region === region)
  }

  /** Resolves when this member may take partitions. */
  async joined(): Promise<undefined> {
    this.#resume()
    this.contacts.start()
    this.#tick()
    await this.#start.start()
  }

  /**
   * Resumes from the checkpoints if the files are valid, and sends them to the other members, which may have no files.
   */
  #resume(): void {
    const { self, links, meshClock } = this.#deps
    const { regions, dropped } = this.checkpoints.take()
    this.#hasStarted = true
    if (!meshClock.isFromFiles) return
    for (const progress of regions) {
      this.#followerOf(progress.region)?.handleProgress(self, progress)
      this.#post(links.peers(), progress)
    }
    for (const { namespace, partition, position } of dropped) this.forgotten(namespace, partition, position)
  }

  stop(): void {
    this.#cancelTick()
    this.contacts.stop()
  }

  gauges(): Partial<Gauges> {
    return {
      regionLagMs: Math.max(0, ...this.#followers.map(({ lagMs }) => lagMs)),
      regionPartitionsWaiting: this.#followers.reduce((sum, { waiting }) => sum + waiting, 0)
    }
  }

  report(): Partial<MemberStats> {
    return { regions: Object.fromEntries(this.#followers.map(({ region, lagMs }) => [region, { lagMs }])) }
  }

  /**
   * If all members of this region are leaving, no later primary will send the pending changes, so this one stays until
   * it has. It does not wait for a region that is cut off.
   */
  needsPrimary(): boolean {
    const isWaiting = ({ region, waiting }: RegionFollower) => waiting > 0 && this.contacts.mayReach(region)
    const { clock, topology } = this.#deps
    if (topology.nextTable().ids.length > 0 || !this.#followers.some(isWaiting)) return false
    this.#sendsUntilMs ??= clock.monotonic() + LAST_MS_MAX
    return clock.monotonic() < this.#sendsUntilMs
  }

  /**
   * False while another region may have added keys that have not arrived here. If three regions add keys at once, one
   * may lose some (`foreign-changes.ts`), so with three or more it is always false.
   */
  get knowsOthers(): boolean {
    const isSteady = this.#followers.every(({ region }) => this.contacts.isSteadyIn(region))
    return this.#followers.length < 2 && isSteady && this.#start.notSynced() === undefined
  }

  /**
   * Refuses a write that depends on the old value while this region has just started and may still receive that value.
   */
  refusal(namespace: string): MessageOf<'regionNotSynced'> | undefined {
    return sendsValues(this.#deps.versions.regionsOf(namespace)) ? this.#start.notSynced() : undefined
  }

  /** Resolves when the other regions have sent everything, or when a change must wait for its cache to be declared. */
  async serving(): Promise<void> {
    const { clock } = this.#deps
    const isSynced = (): boolean => this.#hasAwaitedCaches || this.#start.notSynced() === undefined
    await waitUntil(clock, clock.monotonic() + READY_MS_MAX, isSynced)
    this.#declaredByMs = clock.monotonic() + DECLARED_MS_MAX
  }

  /**
   * The maximum TTL of a row that was loaded here. The local database replica may lag behind a recent change in another
   * region, so such a row is kept only briefly (regions.md R6).
   */
  rowMsMax(target: TombstoneTarget, beganMs: number): number {
    const { store } = this.#deps
    const sinceStamp = stampOf(beganMs - REPLICA_MS_MAX)
    const record = store.record(target.namespace, target.key)
    const isDoubtful =
      store.tombstoneOver(target, sinceStamp)?.foreignStamp !== undefined ||
      (changedIn(record) !== undefined && (record?.stamp ?? 0) > sinceStamp)
    return isDoubtful ? REPLICA_MS_MAX : Number.POSITIVE_INFINITY
  }

  /**
   * Requests a value from another region (regions.md R6). `onEnd` gets undefined if there is none. Returns undefined if
   * this region should load the key itself.
   */
  requestValue({ namespace, key }: RecordKey, onEnd: (result: LoadResult | undefined) => void): Cancel | undefined {
    if (modeOf(this.#deps, namespace) === 'none' || mustLoadAlone(this.#deps, namespace)) return undefined
    const { store, meshClock, versions } = this.#deps
    const record = store.record(namespace, key)
    const stamp = record?.stamp ?? 0
    // The origin of this region may be a replica that lags behind.
    const changer = changedIn(record)
    const isRecent = changer !== undefined && meshClock.now() - stampMs(stamp) < REPLICA_MS_MAX
    if (!isRecent && !fetchesFromRegions(versions.regionsOf(namespace))) return undefined
    const regions = isRecent ? [changer] : this.#followers.map(({ region }) => region)
    const contacts = regions.flatMap(region => {
      const contact = this.contacts.awakeIn(region)
      return contact === undefined ? [] : [[region, contact] as const]
    })
    const isOutdated = (region: string, value: ForeignValue): boolean => {
      const certainStamp = value.stamp - CLOCKS_APART_STAMPS
      const isCleared = [store, this.#softClears].some(clears =>
        clears.tombstoneOver({ namespace, key, lifetime: value }, certainStamp)
      )
      return isCleared || (region !== changer && stamp > certainStamp)
    }
    const request = { type: 'regionRead', namespace, key, mayLoad: isRecent } as const
    return contacts.length === 0 ? undefined : requestInTurn(this.#deps, contacts, { request, isOutdated, onEnd })
  }

  /** When partitions move, their new primaries need the cursors of the other regions. */
  tableChanged(lost: readonly number[]): void {
    for (const follower of this.#followers) follower.cursors.handedOver(lost)
    this.#announcePositions(this.#deps.links.peers())
    this.#look()
  }

  #look(): void {
    this.#start.look()
    for (const follower of this.#followers) follower.look()
  }

  #tick(): void {
    this.#softClears.expire(this.#deps.meshClock.now())
    this.#look()
    if (this.#ticks++ % ANNOUNCE_TICKS === 0) this.#announcePositions(this.#deps.links.peers())
    for (const follower of this.#followers) this.#warn(follower)
    this.#cancelTick = this.#deps.clock.after(TICK_MS, () => this.#tick())
  }

  #announcePositions(peers: readonly PeerId[], areNewcomers = false): void {
    for (const follower of this.#followers) {
      const positions = follower.cursors.announce(areNewcomers)
      const tombstones = areNewcomers ? follower.clears.slice(0, CHANGES_MAX) : []
      this.#post(peers, { region: follower.region, sinceMs: follower.sinceMs, positions, tombstones })
    }
  }

  #post(peers: readonly PeerId[], { region, sinceMs, positions, tombstones }: Progress): void {
    const { outbox } = this.#deps
    const notice = { type: 'regionPositions', region, sinceMs } as const
    for (const peer of peers) {
      if (tombstones.length > 0) outbox.post(peer, 0, { ...notice, positions: [], tombstones })
      for (let from = 0; from < positions.length; from += CURSORS_MAX)
        outbox.post(peer, 0, { ...notice, positions: positions.slice(from, from + CURSORS_MAX), tombstones: [] })
    }
  }

  #warn({ region, lagMs }: RegionFollower): void {
    const isLate = lagMs > LAG_MS_MAX
    if (isLate === this.#late.has(region)) return
    const { log } = this.#deps
    if (isLate) {
      this.#late.add(region)
      const why = this.contacts.whyNoneIn(region)
      const next =
        this.contacts.awakeIn(region) === undefined
          ? 'it gets all changes when it can be reached again'
          : 'it can be reached, so the path may be too narrow for these changes'
      const message = `the region '${region}' has not heard of changes for ${LAG_MS_MAX / 1_000} s${why === undefined ? '' : ` (${why})`}, so its caches may have old values; ${next}`
      log.warn({ code: 'CACHEMESH_REGION_LATE', region }, message)
    } else {
      this.#late.delete(region)
      log.info({ region }, `the region '${region}' has heard of all changes`)
    }
  }
}
