/**
 * Loads that this member runs under a lease of the primary. The loader is that of a caller, or the registered one if
 * the primary has none that works. While the primary is unreachable, a backup grants leases in its place.
 *
 * The member sends the result to the primary. Its own callers wait for that, except those of a small `getOrSet`.
 * The load goes on when they give up, because callers of other members may wait at the primary (loads.md F5).
 */
import { pause, within } from '../../base/async.ts'
import { HighChurnMap } from '../../base/high-churn-map.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { CallFailed } from '../../cluster/rpc/client.ts'
import { roughBytes } from '../../cluster/rpc/frame.ts'
import type { MessageOf, Reply } from '../../cluster/rpc/messages.ts'
import { BULK_FROM_BYTES } from '../../cluster/rpc/outbox.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { LoadCoordinator } from './load-coordinator.ts'
import type { LoadResult } from './load-result.ts'
import { emitLoad } from './load-result-handler.ts'
import type { LoaderRunner, OriginRun, RunningLoad } from './loader-runner.ts'

/**
 * `refresh` and `warm` wait this long for the primary to take the result. A result waits as long for capacity in the
 * link.
 */
const RESULT_MS_MAX = 3_000
/** A primary is silent after so many timers without its bytes. A single timer would also fire when this process blocks. */
const SILENT_PARTS_MAX = 4
const AGAIN_MS = 50

export interface LeasedLoadRunnerDeps
  extends Pick<Context, 'self' | 'clock' | 'client' | 'links' | 'outbox' | 'cacheEvents'> {
  readonly loadCoordinator: LoadCoordinator
  readonly loaderRunner: LoaderRunner
}

export interface Lease {
  readonly primary: PeerId
  readonly lease: number
  readonly instanceId: number
}

export interface LeasedResult {
  readonly result: LoadResult
  /** Resolves when the primary has the result, or is silent. Undefined if the callers need not wait for that. */
  readonly arrival: Promise<void> | undefined
}

export class LeasedLoadRunner {
  readonly #deps: LeasedLoadRunnerDeps
  /** By the name of their lease. */
  readonly #running = new HighChurnMap<string, RunningLoad>()

  constructor(deps: LeasedLoadRunnerDeps) {
    this.#deps = deps
    // The notice may come in the same turn as its lease, before the read has begun the load.
    deps.loadCoordinator.leaseAwaited.on(notice =>
      deps.clock.defer(() => this.#running.get(nameOf(notice))?.setAwaited(notice.isAwaited))
    )
  }

  /** Loads that wait at the gate or run. */
  get size(): number {
    return this.#running.size
  }

  /** With `waitsForPrimary`, it resolves when the primary has answered the result, or has failed to. */
  begin({ primary, lease, instanceId }: Lease, run: OriginRun, waitsForPrimary: boolean): Promise<LeasedResult> {
    const { loaderRunner, clock, cacheEvents } = this.#deps
    const name = nameOf({ lease, instanceId })
    const running = loaderRunner.begin(run)
    this.#running.set(name, running)
    return running.done.then(async result => {
      this.#running.delete(name)
      const { code, bytes, failure, ttlMs, negative, keep, backups, loadMs = 0 } = result
      const target = { namespace: run.definition.namespace, key: run.encodedKey, lease, instanceId }
      const kept = { ttlMs, negative, keep, backups, loadMs }
      const message = { type: 'finishLoad', ...target, code, bytes, failure, ...kept } as const
      const sent = within(clock, RESULT_MS_MAX, this.#sendResult(primary, message)).then(isStored => {
        if (isStored) emitLoad(cacheEvents, target, result)
      })
      if (waitsForPrimary) await sent
      // A `get` resolves when its value is stored, wherever it was loaded. And later requests overtake a large result.
      const isGet = run.loader === run.definition && run.urgency === 'user'
      const mustArrive = isGet || roughBytes(message) > BULK_FROM_BYTES
      return { result, arrival: mustArrive ? this.#unlessSilent(primary, sent) : undefined }
    })
  }

  /** The callers in this member have given up. Their load goes behind the others, so that later callers do not time out too. */
  demote(lease: Omit<Lease, 'primary'>): void {
    this.#running.get(nameOf(lease))?.demote()
  }

  /** Sending many large results can take long. But a primary that hangs must not delay the callers. */
  async #unlessSilent(primary: PeerId, sent: Promise<void>): Promise<void> {
    const { clock, client, links } = this.#deps
    const isSent = sent.then(() => true)
    for (let silentParts = 0; silentParts < SILENT_PARTS_MAX; ) {
      const heardMs = links.heardAtMs(primary)
      if (await within(clock, client.answersWithinMs(primary) / SILENT_PARTS_MAX, isSent)) return
      silentParts = links.heardAtMs(primary) > heardMs ? 0 : silentParts + 1
    }
  }

  /** Returns whether the primary has stored the result. */
  async #sendResult(primary: PeerId, result: MessageOf<'finishLoad'>): Promise<boolean> {
    if (primary === this.#deps.self) return this.#deps.loadCoordinator.leasedLoadDone(primary, result).stored
    const reply = await this.#transfer(primary, result)
    if (reply.type === 'loadFinished') return reply.stored
    // The primary is overloaded. So another caller may load.
    this.#deps.outbox.post(primary, 0, { type: 'releaseLease', lease: result.lease, instanceId: result.instanceId })
    return false
  }

  /** The results of one `loadMany` come in one turn, and may be more than the link takes at once. */
  async #transfer(primary: PeerId, result: MessageOf<'finishLoad'>): Promise<Reply | CallFailed> {
    const { clock, client, links } = this.#deps
    const untilMs = clock.monotonic() + RESULT_MS_MAX
    for (;;) {
      // A timeout would cancel a late result, or the release would overtake it (requests.md Q9).
      const reply = await new Promise<Reply | CallFailed>(resolve => client.transfer(primary, result, resolve))
      const isFull = reply instanceof CallFailed && reply.type === 'overloaded' && links.has(primary)
      if (!isFull || clock.monotonic() >= untilMs) return reply
      await pause(clock, AGAIN_MS)
    }
  }
}

function nameOf({ instanceId, lease }: Omit<Lease, 'primary'>): string {
  return `${instanceId} ${lease}`
}
