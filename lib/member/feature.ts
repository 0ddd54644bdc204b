/**
 * The extension points of the core. A feature gets the modules of a member, and may call them, listen to their signals
 * and answer its own messages. The core calls a feature only through the five points of `Feature`.
 */
import { type FeatureCalls, NO_CALLS } from '../api/feature-calls.ts'
import type { MemberStats } from '../api/mesh.ts'
import { assert } from '../base/assert.ts'
import type { Gauges } from '../base/observe/stats.ts'
import { type LoadRules, PLAIN_LOADS } from '../cache/loading/load-rules.ts'
import type { ChangeRules } from '../cache/primary/change-applier.ts'
import type { View } from '../cluster/membership/view.ts'
import type { ChangeFeed } from '../store/memory-limit.ts'
import type { Store } from '../store/store.ts'

export interface Feature {
  /** Carries out calls of the application. */
  readonly calls?: Partial<FeatureCalls>
  /** Makes or refuses changes at the primary. */
  readonly changes?: ChangeRules
  /** Decides whether, when and from where a key is loaded. */
  readonly loads?: Partial<LoadRules>
  /** Keeps changes in the store until it has passed them on. */
  readonly changeFeed?: ChangeFeed
  /** Takes part in the life of the member. */
  readonly lifecycle?: Lifecycle
}

/** The steps of a member, in their order. Each step runs for one feature after the other. */
export interface Lifecycle {
  /**
   * The member has joined, and takes its partitions after this. The result is its placement id, if it has brought
   * records back.
   */
  joined?(): Promise<string | undefined>
  /** The member has taken its partitions, and is ready after this. */
  serving?(): Promise<void>
  /** The partitions hear of the view after this. */
  viewChanged?(view: View): void
  /** Partitions have other primaries, and have begun to move. This member was primary of the `lost` ones. */
  tableChanged?(lost: readonly number[]): void
  /** False while no member may take another weight (replication.md P5). */
  allowsWeight?(): boolean
  gauges?(): Partial<Gauges>
  report?(): Partial<MemberStats>
  /** The feature has work of unknown length that would be lost. Then `leave` takes its longest default deadline. */
  needsTime?(): boolean
  /** The member begins to leave, and still serves. */
  leaving?(deadlineMs: number): void
  /** The member waits no longer for the calls that were running when it began to leave. */
  callsEnded?(): void
  /** The feature has work that no other member will finish. A member that leaves keeps its partitions meanwhile. */
  needsPrimary?(): boolean
  /** The last moment at which the member can change its keys. */
  resigning?(): void
  /** The member confirms no more writes, and gives its records away after this. */
  resigned?(): Promise<void>
  /** The feature has work left. A member that leaves waits for it until its deadline, and a script does not exit. */
  isBusy?(): boolean
  /** The member closes its links after this. */
  stop?(): void
}

/** The points of one member. The modules of the core get them while they are empty, and features fill them later. */
export class ExtensionPoints {
  readonly calls: FeatureCalls = { ...NO_CALLS }
  readonly changeRules: ChangeRules[] = []
  readonly loadRules: LoadRules = { ...PLAIN_LOADS }
  readonly lifecycles: Lifecycle[] = []

  register({ calls, changes, loads, changeFeed, lifecycle }: Feature, store: Pick<Store, 'retainChangesFor'>): void {
    fill(this.calls, NO_CALLS, calls)
    fill(this.loadRules, PLAIN_LOADS, loads)
    if (changes !== undefined) this.changeRules.push(changes)
    if (changeFeed !== undefined) store.retainChangesFor(changeFeed)
    if (lifecycle !== undefined) this.lifecycles.push(lifecycle)
  }
}

function fill<Point extends object>(point: Point, empty: Readonly<Point>, given: Partial<Point> = {}): void {
  for (const name of Object.keys(given) as (keyof Point)[])
    assert(point[name] === empty[name], `only one feature answers ${String(name)}`)
  Object.assign(point, given)
}
