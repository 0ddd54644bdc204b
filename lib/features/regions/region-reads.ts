/** Both ends of a read from another region. A value travels with its remaining TTL, because the clocks may differ. */
import { NO_TAGS } from '../../base/codec/tags.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { LoadResult } from '../../cache/loading/load-result.ts'
import type { Primary } from '../../cache/primary/primary.ts'
import { CallFailed } from '../../cluster/rpc/client.ts'
import type { MessageOf, Reply } from '../../cluster/rpc/messages.ts'
import type { Respond } from '../../cluster/rpc/server.ts'
import { lifetimeTermsOf } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { sendsValues } from '../../store/region-mode.ts'

/** Timeout for the round trip. After it, this region loads the key itself. */
const ANSWER_MS_MAX = 500

type Value = MessageOf<'regionValue'>['value']
export type ForeignValue = NonNullable<Value>

export interface Question {
  readonly request: MessageOf<'regionRead'>
  /** Detects a value from a region that has not yet received the latest change of this one. */
  readonly isOutdated: (region: string, value: ForeignValue) => boolean
  /** `result` is undefined if no region has the value. */
  readonly onEnd: (result: LoadResult | undefined) => void
}

/**
 * True while this region may be split (regions.md R6). The other side may have changed the row, and an old value would
 * stay for its whole TTL, so this region neither reads from others nor serves their reads. Caches with `'copy'` have no
 * origin, and are exempt.
 */
export function mustLoadAlone(
  { topology, versions }: Pick<Context, 'topology' | 'versions'>,
  namespace: string
): boolean {
  return (topology.isAnySilent() || topology.losses.isAnyCutOff()) && !sendsValues(versions.regionsOf(namespace))
}

/** Tries the contacts one after another, until one returns a usable value. */
export function requestInTurn(
  deps: Pick<Context, 'client' | 'versions'>,
  [next, ...others]: readonly (readonly [region: string, contact: PeerId])[],
  question: Question
): Cancel {
  const { request, isOutdated, onEnd } = question
  if (next === undefined) {
    onEnd(undefined)
    return () => {}
  }
  const [region, contact] = next
  const { client, versions } = deps
  const loadMs = versions.loadWaitMs(request.namespace)
  let cancel: Cancel = () => {}
  const call = client.begin(contact, request, { timeoutMs: ANSWER_MS_MAX, loadMs }, reply => {
    const value = reply.type === 'regionValue' ? reply.value : undefined
    if (value === undefined || isOutdated(region, value)) cancel = requestInTurn(deps, others, question)
    else onEnd(resultFrom(deps, request.namespace, value))
  })
  cancel = () => client.cancel(call)
  return () => cancel()
}

function resultFrom({ versions }: Pick<Context, 'versions'>, namespace: string, value: ForeignValue): LoadResult {
  const { bytes, negative, ttlMs, tags } = value
  const declared = versions.declared(namespace)
  const keep = lifetimeTermsOf(negative ? undefined : declared, tags)
  return {
    code: 'value',
    failure: '',
    bytes,
    negative,
    ttlMs,
    keep,
    backups: declared?.backups ?? 1,
    isForeign: true
  }
}

export interface AnswerDeps
  extends Pick<Context, 'self' | 'client' | 'server' | 'meshClock' | 'topology' | 'outbox' | 'versions'> {
  readonly primary: Pick<Primary, 'loadCoordinator'>
}

/** Reads the value for another region, at the primary in this one. */
export function readFor(
  deps: AnswerDeps,
  { namespace, key, mayLoad }: MessageOf<'regionRead'>,
  respond: Respond
): Cancel | undefined {
  const { self, client, server, topology } = deps
  const mode = mayLoad ? 'region' : 'stored'
  const read = { type: 'read', namespace, key, mode, freshness: 'fresh', keepsCopy: false, needsBytes: true } as const
  const primary = topology.primaryOfKey(namespace, key)
  const onReply = (reply: Reply | CallFailed): void => {
    if (reply.type === 'waiting') return
    respond({ type: 'regionValue', value: reply instanceof CallFailed ? undefined : valueIn(deps, primary, reply) })
  }
  if (primary === undefined) {
    onReply({ type: 'absent' })
    return undefined
  }
  if (mayLoad) respond({ type: 'waiting' })
  if (primary === self) return server.serve(self, read, onReply)
  const loadMs = deps.versions.loadWaitMs(namespace, primary)
  const call = client.begin(primary, read, { timeoutMs: ANSWER_MS_MAX, loadMs }, onReply)
  return () => client.cancel(call)
}

function valueIn({ self, meshClock, outbox, primary }: AnswerDeps, primaryId: PeerId | undefined, reply: Reply): Value {
  if (reply.type === 'lease' && primaryId !== undefined) {
    // The primary has granted a lease, but this member will not load. Release it, so that other callers do not wait.
    const notice = { type: 'releaseLease', lease: reply.lease, instanceId: reply.instanceId } as const
    if (primaryId === self) primary.loadCoordinator.leaseReleased(self, notice)
    else outbox.post(primaryId, 0, notice)
  }
  const hasValue = reply.type === 'hit' || (reply.type === 'loaded' && reply.code === 'value')
  if (!hasValue) return undefined
  const { stamp, bytes, negative, expiresAtMs } = reply
  // A value that was changed during its load is for the callers only, and has no time left.
  const ttlMs = Math.max(0, expiresAtMs - meshClock.now())
  return { stamp, bytes, negative, ttlMs, tags: (reply.type === 'hit' ? reply.details?.tags : reply.tags) ?? NO_TAGS }
}
