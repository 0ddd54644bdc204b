/**
 * Sends an idempotent request to one member, and retries it until its deadline. It is used for a page of keys,
 * `explain`, a clear and `waitForBackups`.
 *
 *   the member is linked ─▶ send ─┬─ a reply                         ─▶ done
 *     ▲                           ├─ not the primary: sync the views ─▶ retry
 *     │                           ├─ overloaded: pause               ─▶ retry
 *     └─ wait for link or view ◀──┴─ the link is lost
 *
 * Writes have their own retry loop, because they must not be applied twice (`write.ts`).
 */
import { pause, within } from '../../base/async.ts'
import type { MeshError } from '../../base/errors.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { ANSWERS_WITHIN_MS, CallFailed } from '../../cluster/rpc/client.ts'
import type { Reply, Request } from '../../cluster/rpc/messages.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { noPrimary, notInTime, OVERLOADED_PAUSE_MS, overloaded } from './call-errors.ts'

/** Backoff after repeated refusals. It doubles each time, so that retries do not flood the member. */
const REFUSED_PAUSE_MS_MIN = 25
const REFUSED_PAUSE_MS_MAX = 400

export type RequestDeps = Pick<Context, 'clock' | 'client' | 'server' | 'topology'>

interface RequestTerms<Target> {
  readonly cache: Pick<CacheDefinition, 'name'>
  /**
   * The member to send the next attempt to. Undefined if there is none yet. Null if it has departed, and no other
   * member can answer in its place.
   */
  readonly target: () => Target
  readonly timeoutMs: number
  readonly requestTo: (member: PeerId, leftMs: number) => Request
}

interface MemberReply {
  readonly member: PeerId
  readonly reply: Reply
}

/** The result is null if the member has departed. */
export async function requestWithRetry<Target extends PeerId | undefined | null>(
  deps: RequestDeps,
  { cache, target, timeoutMs, requestTo }: RequestTerms<Target>
): Promise<MemberReply | Extract<Target, null>> {
  const { clock, topology } = deps
  const endMs = clock.monotonic() + timeoutMs
  let error: MeshError | undefined
  let refusals = 0
  for (;;) {
    topology.checkOpen()
    const member: PeerId | undefined | null = target()
    if (member === null) return member as Extract<Target, null>
    const leftMs = endMs - clock.monotonic()
    if (leftMs <= 0) throw error ?? noPrimary(topology, cache)
    if (member === undefined || !topology.isReachable(member)) {
      await topology.nextChange(leftMs)
      continue
    }
    const reply = await sendOnce(deps, member, requestTo(member, leftMs), leftMs)
    if (reply.type === 'overloaded') {
      error = overloaded(cache, member)
      await pause(clock, Math.min(OVERLOADED_PAUSE_MS, leftMs))
    } else if (reply instanceof CallFailed) {
      // The member may have executed the request. If its link is down, the loop waits for it until the deadline.
      error = notInTime(topology, cache, member)
    } else if (reply.type === 'notPrimary') {
      refusals++
      await afterRefusal(deps, member, refusals, endMs)
    } else {
      return { member, reply }
    }
  }
}

/**
 * Resolves when a refused call may be retried (requests.md Q3). A member refuses a call if its view differs from the
 * caller's, which a view sync usually fixes. But it may take a while to accept that another member is dead
 * (membership.md M5), so retries are limited only by the deadline of the call.
 */
export async function afterRefusal(
  { clock, topology }: Pick<Context, 'clock' | 'topology'>,
  member: PeerId,
  refusals: number,
  endMs: number
): Promise<void> {
  // A timer may fire early, and a wait for the deadline must not end before it.
  const leftMs = (): number => Math.max(0, endMs - clock.monotonic()) + 1
  const pauseMs = Math.min(REFUSED_PAUSE_MS_MIN * 2 ** (refusals - 2), REFUSED_PAUSE_MS_MAX)
  if (refusals > 1) await topology.nextChange(Math.min(pauseMs, leftMs()))
  if (member !== topology.self) await within(clock, leftMs(), topology.syncViewWith(member))
  // Close to the deadline, retry only if the view or a link changes. The reply might not arrive in time, and a call
  // that was certainly not applied would end with an unknown outcome.
  if (refusals > 1 && leftMs() < ANSWERS_WITHIN_MS) await topology.nextChange(leftMs())
}

async function sendOnce(
  { clock, client, server, topology }: RequestDeps,
  member: PeerId,
  request: Request,
  timeoutMs: number
): Promise<Reply | CallFailed> {
  if (member !== topology.self) return client.request(member, request, { timeoutMs })
  const own = new Promise<Reply>(resolve => {
    server.serveSelf(request, reply => {
      if (reply.type !== 'waiting') resolve(reply)
    })
  })
  return (await within(clock, timeoutMs, own)) ?? new CallFailed('timeout', true)
}
