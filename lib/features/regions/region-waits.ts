/**
 * Implements `waitForBackups({ regions: true })`: waits until the other regions have all changes so far
 * (regions.md R7).
 *
 * Each member answers for the partitions that it is primary of. The answers are valid only if all members have the same
 * view, because only then does each partition have exactly one primary. Otherwise all requests are retried.
 */
import { pause, waitUntil } from '../../base/async.ts'
import { BackupsError } from '../../base/errors.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { WAIT_MS_MAX } from '../../replication/backup-waits.ts'
import type { Replicator } from '../../replication/replicator.ts'
import type { Store } from '../../store/store.ts'
import type { RegionFollower } from './region-follower.ts'

const RETRY_MS = 100
/** The time that an answer has to travel back, before the caller stops waiting. */
const RETURN_MS_MAX = 200

/** The regions to wait for, and since when each has been serving. A member without keys sends none, which means all. */
type Regions = MessageOf<'waitForRegions'>['regions']

export interface RegionWaitsDeps extends Pick<Context, 'clock' | 'meshClock' | 'client' | 'server' | 'topology'> {
  readonly store: Pick<Store, 'lastPosition'>
  readonly replicator: Pick<Replicator, 'syncing'>
  readonly followers: readonly RegionFollower[]
  /** The names of the other regions. A member without keys has no followers for them. */
  readonly others: readonly string[]
}

export class RegionWaits {
  readonly #deps: RegionWaitsDeps

  constructor(deps: RegionWaitsDeps) {
    this.#deps = deps
    deps.server.handle('waitForRegions', (_, request, respond) => {
      void this.#unconfirmed(request).then(missing => respond({ type: 'regionsConfirmed', missing }))
      return undefined
    })
  }

  /** Rejects if another region has not confirmed all changes in time. `acked` backups in this region have them. */
  async run(cache: string, acked: number, timeoutMs: number): Promise<void> {
    const regions = this.#deps.followers.map(({ region, sinceMs }) => ({ region, sinceMs }))
    const missing = await this.missing(regions, timeoutMs)
    if (missing.length > 0) throw notConfirmed(cache, acked, missing)
    // Without data members, no request was sent, so nothing is confirmed.
    const { topology, others } = this.#deps
    if (topology.dataMembers().length === 0 && others.length > 0) throw notConfirmed(cache, acked, others)
  }

  /** Returns the regions that have not confirmed all changes in time, and the members that gave no valid answer. */
  async missing(regions: Regions, timeoutMs: number): Promise<readonly string[]> {
    const { clock, topology } = this.#deps
    const endMs = clock.monotonic() + timeoutMs
    for (;;) {
      const members = topology.dataMembers()
      const answers = await Promise.all(
        members.map(({ id }) => this.#requestFrom(id, regions, endMs - clock.monotonic()))
      )
      const missing = [...new Set(answers.flat())]
      if (missing.length === 0 || clock.monotonic() + RETRY_MS > endMs) return missing
      await pause(clock, RETRY_MS)
    }
  }

  /** Returns the regions that lack a change, or the member itself if it gave no valid answer. */
  async #requestFrom(member: PeerId, regions: Regions, leftMs: number): Promise<readonly string[]> {
    const { client, meshClock, topology } = this.#deps
    const untilMs = meshClock.now() + leftMs - Math.min(RETURN_MS_MAX, leftMs / 4)
    const request = { type: 'waitForRegions', viewHash: topology.viewHash(), untilMs, regions } as const
    if (member === topology.self) return this.#unconfirmed(request)
    // A member that fails to reply counts as missing, so the request is retried until the deadline.
    const reply = await client.request(member, request, { timeoutMs: leftMs })
    return reply.type === 'regionsConfirmed' ? reply.missing : [member]
  }

  async #unconfirmed({ viewHash, untilMs, regions }: MessageOf<'waitForRegions'>): Promise<readonly string[]> {
    const { clock, meshClock, topology, store, replicator } = this.#deps
    const followers = this.#deps.followers.filter(follower => {
      const requested = regions.find(({ region }) => region === follower.region)
      if (requested !== undefined) follower.servesSince(requested.sinceMs)
      return requested !== undefined || regions.length === 0
    })
    const endMs = clock.monotonic() + Math.min(untilMs - meshClock.now(), WAIT_MS_MAX)
    const isMoved = (): boolean => topology.viewHash() !== viewHash
    await waitUntil(clock, endMs, () => replicator.syncing === 0 || isMoved())
    const atMs = clock.monotonic()
    const own = topology.table().partitionsOf(topology.self)
    const used = own.filter(partition => store.lastPosition(partition) > 0)
    const positions = new Map(used.map(partition => [partition, store.lastPosition(partition)]))
    // A purge moves the end of a log without a signal, and the cursor would follow only at the next tick.
    for (const follower of followers) follower.look()
    const late = (): RegionFollower[] => followers.filter(follower => !follower.hasReceived(positions, atMs))
    await waitUntil(clock, endMs, () => isMoved() || late().length === 0)
    return isMoved() || replicator.syncing > 0 ? [topology.self] : late().map(({ region }) => region)
  }
}

function notConfirmed(cache: string, acked: number, missing: readonly string[]): BackupsError {
  return new BackupsError(
    `Expected all regions to have heard of the changes to '${cache}', and these have not confirmed it: ${missing.join(', ')}. The changes stay, and are told as soon as the region can be reached. Call waitForBackups() again, or raise timeout.`,
    { written: true, acked, wanted: acked, missing },
    { cache }
  )
}
