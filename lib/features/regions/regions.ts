/**
 * Several regions, each with a mesh of its own. A change in one of them makes the values in all others old.
 *
 *   write ─▶ primary here ─▶ follower ─▶ contact there ─▶ primary there: the value is removed, and the next read loads it
 *
 * No change goes in circles, because the primary there does not mark it as a cross-region change of its own.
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
import { asksFirst, sendsValues } from '../../store/region-mode.ts'
import type { RecordKey } from '../../store/scan.ts'
import type { Store } from '../../store/store.ts'
import { CLOCKS_APART_STAMPS, stampMs, stampOf } from '../../store/version.ts'
import { askInTurn, type ForeignValue, mustLoadAlone } from './ask.ts'
import { Checkpoints, CURSORS_MAX } from './checkpoints.ts'
import { Contacts, type ContactsDeps } from './contacts.ts'
import type { Progress } from './cursors.ts'
import { ForeignChanges, REPLICA_MS_MAX } from './foreign-changes.ts'
import { Gateway, type GatewayDeps } from './gateway.ts'
import { changedIn, modeOf, RegionFollower, withFirstStamp } from './region-follower.ts'
import { RegionStart } from './region-start.ts'
import { RegionWaits } from './region-waits.ts'

const TICK_MS = 1_000
/** After a crash, the next primary tells the changes of this time again. */
const ANNOUNCE_TICKS = 5
/** A shorter break is nothing that an operator has to know. */
const LAG_MS_MAX = 30_000
/** An application declares its caches this soon after its start. */
const DECLARED_MS_MAX = 5_000
/** The application starts by then, whatever the other regions have to tell. */
const READY_MS_MAX = 10_000
/** The last changes are told by then. More may wait for ever, if callers go on or the other region has no data member. */
const LAST_MS_MAX = 5_000
/** Older clears of the store are not told. A member that starts may get so many that they would be folded. */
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
  /** Other regions may have keys that this one lacks. So a soft clear is a plain one for their values (regions.md R4). */
  readonly #softClears: RangeTombstones
  /** Regions that have lagged behind for so long that a warning was logged. */
  readonly #late = new Set<string>()
  /** The application has declared its caches by then. */
  #declaredByMs = Number.POSITIVE_INFINITY
  #hasStarted = false
  #hasAwaitedCaches = false
  #tellsUntilMs: number | undefined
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
    links.up.on(({ peer }) => this.#tellPositions([peer], true))
    links.listen(['regionPositions'], (peer, notice) => this.#followerOf(notice.region)?.heard(peer, notice))
  }

  /**
   * The winning record may not be a cross-region change, for example a loaded value. With copies, some region sends it
   * (regions.md R3).
   */
  #lost(change: StoredRecord): void {
    const { store, primary } = this.#deps
    const { namespace, key, stamp } = change
    const mode = modeOf(this.#deps, namespace) ?? change.regions
    if (mode === 'none' || sendsValues(mode) || key.startsWith(ASIDE)) return
    if (store.stampOf(namespace, ASIDE + key) < stamp) primary.changeApplier.keepAside(change)
  }

  /** A soft clear reaches only data members, and no store spreads it. A newcomer may outlast them all. */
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
    // A region would take a forgotten clear for a new one. Checkpoints and peers name the old clears that it lacks.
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
    // Only this member knows of it, so the others hear the positions with the next tick.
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

  /** Goes on from the checkpoints, if the files count. The other members hear them too, because they may have no files. */
  #resume(): void {
    const { self, links, meshClock } = this.#deps
    const { regions, dropped } = this.checkpoints.take()
    this.#hasStarted = true
    if (!meshClock.isFromFiles) return
    for (const progress of regions) {
      this.#followerOf(progress.region)?.heard(self, progress)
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

  /** All members of this region leave, so no later primary tells the changes that wait. A region that is cut off misses them. */
  needsPrimary(): boolean {
    const isWaiting = ({ region, waiting }: RegionFollower) => waiting > 0 && this.contacts.mayReach(region)
    const { clock, topology } = this.#deps
    if (topology.nextTable().ids.length > 0 || !this.#followers.some(isWaiting)) return false
    this.#tellsUntilMs ??= clock.monotonic() + LAST_MS_MAX
    return clock.monotonic() < this.#tellsUntilMs
  }

  /**
   * False while another region may have added keys of which this one has not heard. If three regions add keys at once, one
   * may lose some (`foreign-changes.ts`), so that is never certain.
   */
  get knowsOthers(): boolean {
    const isSteady = this.#followers.every(({ region }) => this.contacts.isSteadyIn(region))
    return this.#followers.length < 2 && isSteady && this.#start.notSynced() === undefined
  }

  /** Another region may still have to tell this value, because this one has started a moment ago. */
  refusal(namespace: string): MessageOf<'regionNotSynced'> | undefined {
    return sendsValues(this.#deps.versions.regionsOf(namespace)) ? this.#start.notSynced() : undefined
  }

  /** Resolves when the other regions have told this one everything, or cannot go on without the application. */
  async serving(): Promise<void> {
    const { clock } = this.#deps
    const isTold = (): boolean => this.#hasAwaitedCaches || this.#start.notSynced() === undefined
    await waitUntil(clock, clock.monotonic() + READY_MS_MAX, isTold)
    this.#declaredByMs = clock.monotonic() + DECLARED_MS_MAX
  }

  /**
   * A replica of the database may lag behind a change in another region. If that region could not be asked for the row, the
   * value is loaded again soon.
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
   * Asks another region for a value (regions.md R6). `onEnd` gets undefined if there is none. Undefined if this region should
   * load it itself.
   */
  ask({ namespace, key }: RecordKey, onEnd: (result: LoadResult | undefined) => void): Cancel | undefined {
    if (modeOf(this.#deps, namespace) === 'none' || mustLoadAlone(this.#deps, namespace)) return undefined
    const { store, meshClock, versions } = this.#deps
    const record = store.record(namespace, key)
    const stamp = record?.stamp ?? 0
    // The origin of this region may be a replica that lags behind.
    const changer = changedIn(record)
    const isRecent = changer !== undefined && meshClock.now() - stampMs(stamp) < REPLICA_MS_MAX
    if (!isRecent && !asksFirst(versions.regionsOf(namespace))) return undefined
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
    return contacts.length === 0 ? undefined : askInTurn(this.#deps, contacts, { request, isOutdated, onEnd })
  }

  /** Partitions have another primary. It must know how much of them the other regions have. */
  tableChanged(lost: readonly number[]): void {
    for (const follower of this.#followers) follower.cursors.handedOver(lost)
    this.#tellPositions(this.#deps.links.peers())
    this.#look()
  }

  #look(): void {
    this.#start.look()
    for (const follower of this.#followers) follower.look()
  }

  #tick(): void {
    this.#softClears.expire(this.#deps.meshClock.now())
    this.#look()
    if (this.#ticks++ % ANNOUNCE_TICKS === 0) this.#tellPositions(this.#deps.links.peers())
    for (const follower of this.#followers) this.#warn(follower)
    this.#cancelTick = this.#deps.clock.after(TICK_MS, () => this.#tick())
  }

  #tellPositions(peers: readonly PeerId[], areNewcomers = false): void {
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
