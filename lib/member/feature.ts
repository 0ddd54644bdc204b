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
  /** Applies or refuses changes at the primary. */
  readonly changes?: ChangeRules
  /** Decides whether, when and from where a key is loaded. */
  readonly loads?: Partial<LoadRules>
  /** Keeps changes in the store until it has passed them on. */
  readonly changeFeed?: ChangeFeed
  /** Hooks into the start and the shutdown of the member. */
  readonly lifecycle?: Lifecycle
}

/** The lifecycle hooks of a member, in the order in which they run. Each hook runs for one feature after the other. */
export interface Lifecycle {
  /**
   * Runs after the member has joined, and before it takes its partitions. Resolves with its placement id if the feature
   * has restored records.
   */
  joined?(): Promise<string | undefined>
  /** Runs after the member has taken its partitions, and before it becomes ready. */
  serving?(): Promise<void>
  /** Runs when the view has changed, before the replicator is notified. */
  viewChanged?(view: View): void
  /**
   * Runs when partitions have new primaries, and have begun to move. This member was the primary of the `lost` ones.
   */
  tableChanged?(lost: readonly number[]): void
  /** False while changes of weight must wait, for any member (replication.md P5). */
  allowsWeight?(): boolean
  gauges?(): Partial<Gauges>
  report?(): Partial<MemberStats>
  /**
   * True if the feature has work of unknown duration that would be lost. `leave` then uses its longest default
   * deadline.
   */
  needsTime?(): boolean
  /** The member begins to leave, and still serves. */
  leaving?(deadlineMs: number): void
  /** Runs when the member stops waiting for the calls that were running when it began to leave. */
  callsEnded?(): void
  /** The feature has work that no other member will finish. A member that leaves keeps its partitions meanwhile. */
  needsPrimary?(): boolean
  /** The last moment at which the member can change its keys. */
  resigning?(): void
  /** Runs after the member has stopped confirming writes, and before it hands over its records. */
  resigned?(): Promise<void>
  /** The feature has work left. A member that leaves waits for it until its deadline, and a script does not exit. */
  hasPendingWork?(): boolean
  /** Runs before the member closes its links. */
  stop?(): void
}

/** The extension points of one member. The core modules receive them empty, and the features fill them afterwards. */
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
