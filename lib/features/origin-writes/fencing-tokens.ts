/**
 * Fencing tokens let the primary detect overlapping write-throughs of a key (loads.md F7).
 *
 * A write-through first writes the value to the origin, and then to the cache. Two callers may overtake each other in
 * between:
 *
 *   1. A writes 1 ─ B writes 2 ─ B caches 2 ─ A caches 1: the cache has 1 and the origin has 2, until the TTL expires.
 *   2. A writes 1 and dies: the cache keeps the value from before.
 *   3. A writes 1 while B writes 2: only the origin knows which one came last.
 *
 * A caller therefore takes a fencing token before it calls the origin, and returns it with the value. Tokens of one key
 * that are open at the same time are *contested*, and their values are not cached: the key is left empty, and the next
 * read loads it. The same happens if a token is not returned in time.
 *
 * A returned token may be unknown to the primary, because another member issued it or it has expired. It then counts as
 * contested, and so do the open ones. When a key moves, its tokens stay with their issuer (`moved-writes.ts`).
 *
 * A comparison needs an exclusive token, or two comparisons with the same version could both reach the origin. Other
 * callers are refused meanwhile, and retry. During a split, each side has its own tokens.
 *
 *   no token ─▶ open ─▶ returned: cached
 *                └─ another caller takes a token ─▶ contested ─▶ returned: not cached
 *   no token ─▶ exclusive ─▶ returned: cached
 *                └─ another caller requests a token ─▶ busy
 *
 * Limit: tokens cannot order a `writer` call that is still running after its token has expired or its caller has died.
 */
import { LRUCache } from 'lru-cache'
import { HighChurnMap } from '../../base/high-churn-map.ts'
import type { Cancel } from '../../base/ports/runtime.ts'
import type { PeerId } from '../../base/ports/transport.ts'
import type { MessageOf } from '../../cluster/rpc/messages.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { type MovedWrites, type OpenWrite, rowName } from './moved-writes.ts'

/** Maximum number of open tokens, over all keys. */
const TOKENS_MAX = 65_536
/** Maximum lifetime of a token. */
const LIFE_MS_MAX = 60 * 60_000
/** Maximum number of notices kept for unresponsive issuers. Beyond it the oldest is dropped, and its token expires. */
const RESENDS_MAX = 1_024
/** How long a refused `set` or `delete` reserves its key. It retries within half of this time (`origin-writes.ts`). */
const RESERVED_MS = 200
const RESERVED_MAX = 1_024

/** The open tokens of one key. `stamp` is the version of the first one. */
interface KeyTokens extends OpenWrite {
  readonly kind: 'shared' | 'exclusive'
  /** By their numbers, with the function that cancels their timers. */
  readonly open: Map<number, Cancel>
  isContested: boolean
}

export interface FencingTokensDeps
  extends Pick<Context, 'self' | 'clock' | 'random' | 'links' | 'outbox' | 'topology'> {
  readonly moved: Pick<MovedWrites, 'report' | 'stampsOf'>
  /** A token has not come back with its write. The origin may have a value that the primary does not know. */
  readonly onAbandoned: (write: OpenWrite) => Promise<void> | undefined
}

export class FencingTokens {
  readonly #deps: FencingTokensDeps
  readonly #byKey = new HighChurnMap<string, KeyTokens>()
  /** Notices for unresponsive issuers. One that has hung gets its keys back, and its open tokens would block them. */
  readonly #toResend: (readonly [PeerId, MessageOf<'tokenOver'>])[] = []
  /** Until then, comparisons wait for a refused `set` or `delete` of the key. */
  readonly #reservedUntilMs = new LRUCache<string, number>({ maxSize: RESERVED_MAX, sizeCalculation: () => 1 })
  #size = 0

  constructor(deps: FencingTokensDeps) {
    this.#deps = deps
    deps.links.listen(['tokenOver'], (_, notice) => this.end(deps.self, notice))
    deps.links.up.on(() => {
      for (const [issuer, notice] of this.#toResend.splice(0)) this.#send(issuer, notice)
    })
  }

  get isFull(): boolean {
    return this.#size >= TOKENS_MAX
  }

  get isEmpty(): boolean {
    return this.#size === 0
  }

  /** One for each key with an open token. */
  writes(): OpenWrite[] {
    return [...this.#byKey.values()]
  }

  /**
   * Whether the caller is refused a token, and must retry. A refused `set` or `delete` reserves the key, because a loop
   * of updates would otherwise starve it.
   */
  refuses(namespace: string, key: string, exclusive: boolean): boolean {
    const name = rowName(namespace, key)
    const nowMs = this.#deps.clock.monotonic()
    const isBusy = this.#isBusy(namespace, key, exclusive)
    if (exclusive) return isBusy || nowMs < (this.#reservedUntilMs.peek(name) ?? nowMs)
    if (isBusy) this.#reservedUntilMs.set(name, nowMs + RESERVED_MS)
    else this.#reservedUntilMs.delete(name)
    return isBusy
  }

  /** Whether the tokens of others exclude this one. A previous primary may have issued them. */
  #isBusy(namespace: string, key: string, exclusive: boolean): boolean {
    const own = this.#byKey.get(rowName(namespace, key))?.kind
    const isOpen = (kind: KeyTokens['kind']) =>
      kind === own || this.#deps.moved.stampsOf(namespace, key, kind).length > 0
    return isOpen('exclusive') || (exclusive && isOpen('shared'))
  }

  /** Call it only if `refuses` is false. Returns the number of the token. */
  open(write: OpenWrite & Pick<KeyTokens, 'kind'>, lifeMs: number): number {
    const name = rowName(write.namespace, write.key)
    const tokens: KeyTokens = this.#byKey.get(name) ?? { open: new Map(), isContested: false, ...write }
    this.#byKey.set(name, tokens)
    const number = 1 + this.#deps.random.integer(Number.MAX_SAFE_INTEGER - 1)
    const disarm = this.#deps.clock.after(Math.max(1, Math.min(lifeMs, LIFE_MS_MAX)), () =>
      this.#abandon(tokens, number)
    )
    tokens.isContested = tokens.open.size > 0
    tokens.open.set(number, disarm)
    this.#size++
    return number
  }

  /** The version of the first open token of the key, or 0. */
  stampOf(namespace: string, key: string): number {
    return this.#byKey.get(rowName(namespace, key))?.stamp ?? 0
  }

  /** A caller returns its token. False if the value must not be cached. */
  close(namespace: string, key: string, number: number): boolean {
    const tokens = this.#byKey.get(rowName(namespace, key))
    if (tokens === undefined) return false
    tokens.isContested ||= !tokens.open.has(number)
    this.#remove(tokens, number)
    return !tokens.isContested
  }

  /** Releases a token at its issuer, after its write has completed and may have gone to another primary. */
  end(issuer: PeerId, notice: MessageOf<'tokenOver'>): void {
    if (issuer !== this.#deps.self) return this.#send(issuer, notice)
    const tokens = this.#byKey.get(rowName(notice.namespace, notice.key))
    if (tokens?.open.has(notice.fencingToken)) this.#abandon(tokens, notice.fencingToken)
  }

  #send(issuer: PeerId, notice: MessageOf<'tokenOver'>): void {
    const { links, outbox, topology } = this.#deps
    if (links.has(issuer)) outbox.post(issuer, 0, notice)
    // The link to a member that hangs may close before that member has read the notice.
    if (topology.isResponsive(issuer)) return
    this.#toResend.push([issuer, notice])
    if (this.#toResend.length > RESENDS_MAX) this.#toResend.shift()
  }

  /** The key was changed without a token. The values of open tokens may be older than that, so they are not cached. */
  contest(namespace: string, key: string): void {
    const tokens = this.#byKey.get(rowName(namespace, key))
    if (tokens !== undefined) tokens.isContested = true
  }

  /** A key may come back after another primary has changed it. So its tokens are contested. */
  tableChanged(): void {
    for (const tokens of this.#byKey.values())
      if (this.#deps.moved.report(tokens, tokens.stamp)) tokens.isContested = true
  }

  stop(): void {
    for (const { open } of this.#byKey.values()) for (const disarm of open.values()) disarm()
  }

  /** The token stays until the primary has dropped the value. Otherwise a comparison could build on that value. */
  #abandon(tokens: KeyTokens, number: number): void {
    tokens.isContested = true
    void Promise.resolve(this.#deps.onAbandoned(tokens)).then(() => this.#remove(tokens, number))
  }

  #remove(tokens: KeyTokens, number: number): void {
    const disarm = tokens.open.get(number)
    if (disarm === undefined) return
    disarm()
    this.#size--
    tokens.open.delete(number)
    if (tokens.open.size > 0) return
    this.#byKey.delete(rowName(tokens.namespace, tokens.key))
    this.#deps.moved.report(tokens, 0)
  }
}
