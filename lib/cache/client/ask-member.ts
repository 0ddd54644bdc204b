/**
 * Asks one member for something that may be asked again: a page of keys, why a key is as it is, a clear, a wait for
 * backups.
 *
 *   the member is linked ─▶ ask ─┬─ a reply                                           ─▶ done
 *     ▲                          ├─ not the primary: make both views equal            ─▶ again
 *     │                          ├─ overloaded: wait a moment                         ─▶ again
 *     └─ wait for link or view ◀─┴─ the link is lost
 *
 * Writes take another way, because they must not be made twice (`write.ts`).
 */
import { pause, within } from '../../base/async.ts'
import type { MeshError } from '../../base/errors.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import { ANSWERS_WITHIN_MS, CallFailed } from '../../cluster/rpc/client.ts'
import type { Reply, Request } from '../../cluster/rpc/messages.ts'
import type { CacheDefinition } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { noPrimary, notInTime, OVERLOADED_PAUSE_MS, overloaded } from './call-errors.ts'

/** The pause after a repeated refusal doubles, so that waiting calls do not flood the member. */
const REFUSED_PAUSE_MS_MIN = 25
const REFUSED_PAUSE_MS_MAX = 400

export type AskDeps = Pick<Context, 'clock' | 'client' | 'server' | 'topology'>

interface AskTerms<Target> {
  readonly cache: Pick<CacheDefinition, 'name'>
  /** The member that can answer now. Undefined: none yet. Null: it has departed, and no other member can. */
  readonly target: () => Target
  readonly timeoutMs: number
  readonly requestTo: (member: PeerId, leftMs: number) => Request
}

interface MemberReply {
  readonly member: PeerId
  readonly reply: Reply
}

/** The result is null if the member has departed. */
export async function askMember<Target extends PeerId | undefined | null>(
  deps: AskDeps,
  { cache, target, timeoutMs, requestTo }: AskTerms<Target>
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
    const reply = await replyOf(deps, member, requestTo(member, leftMs), leftMs)
    if (reply.type === 'overloaded') {
      error = overloaded(cache, member)
      await pause(clock, Math.min(OVERLOADED_PAUSE_MS, leftMs))
    } else if (reply instanceof CallFailed) {
      // The member may have done it. Without a link, it has the rest of the time to come back.
      error = notInTime(topology, cache, member)
    } else if (reply.type === 'notPrimary') await afterRefusal(deps, member, ++refusals, endMs)
    else return { member, reply }
  }
}

/**
 * Resolves when a call may be sent again. A member refuses it if the views differ, and a view sync usually mends that.
 * But the member may need a while to believe a death (membership.md M5). So only the deadline of the call ends its tries.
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
  // A try without time for its answer would end with an unknown outcome, although nothing was done.
  if (refusals > 1 && leftMs() < ANSWERS_WITHIN_MS) await topology.nextChange(leftMs())
}

async function replyOf(
  { clock, client, server, topology }: AskDeps,
  member: PeerId,
  request: Request,
  timeoutMs: number
): Promise<Reply | CallFailed> {
  if (member !== topology.self) return client.ask(member, request, { timeoutMs })
  const own = new Promise<Reply>(resolve =>
    server.serveSelf(request, reply => reply.type !== 'waiting' && resolve(reply))
  )
  return (await within(clock, timeoutMs, own)) ?? new CallFailed('timeout', true)
}
