/**
 * Fencing tokens show the primary who is storing a key in the origin (PROTOCOL F7).
 *
 * A write-through first stores the value in the origin, and then in the cache. Two writers may overtake each other in
 * between:
 *
 *   1. A stores 1 ─ B stores 2 ─ B caches 2 ─ A caches 1: the cache has 1 and the origin has 2, until the TTL ends.
 *   2. A stores 1 and dies: the cache keeps the value from before.
 *   3. A stores 1 while B stores 2: only the origin knows which one came last.
 *
 * So a writer takes a fencing token before it calls the origin, and returns it with the value. Tokens of one key that
 * are open at the same time are contested. The value of a contested token is not cached. The key is left empty, and the
 * next read loads it. The same happens if a token is not returned in time.
 *
 * The primary may not know a token, because the key has moved or the time of the token is over. Then the token counts
 * as contested, and so do the open ones. This is always safe, because it only costs a load.
 *
 * A comparison needs the only token of the key. Otherwise two comparisons with the same version could both reach the
 * origin. Other writers are told to try again. After a split, each side has its own tokens.
 *
 *   no token ─▶ open ─▶ returned: cached
 *                └─ another writer takes a token ─▶ contested ─▶ returned: not cached
 *   no token ─▶ exclusive ─▶ returned: cached
 *                └─ another writer asks for a token ─▶ busy
 *
 * Not promised: the order in an origin that still runs an old `store` call. Its time may be over, or its writer dead.
 */
import { recordName } from '../../base/bytes.ts'
import { withoutVersion } from '../../placement/partitioner.ts'
import type { Cancel, Clock, Random } from '../../ports/runtime.ts'
import type { Expiry } from '../../store/lifetime.ts'

/** Open tokens of all keys. */
const TOKENS_MAX = 65_536
/** No token is open for longer. */
const LIFE_MS_MAX = 60 * 60_000

export interface FencingToken {
  readonly number: number
  /** The expiry of the value that a comparison replaces. The new value may take it over. */
  readonly kept: Expiry | undefined
}

interface OpenToken extends FencingToken {
  readonly exclusive: boolean
  isContested: boolean
  readonly disarm: Cancel
}

interface KeyTokens {
  readonly partition: number
  readonly open: Map<number, OpenToken>
}

export interface TokenOptions {
  readonly partition: number
  readonly exclusive: boolean
  readonly kept: Expiry | undefined
  readonly lifeMs: number
}

export interface FencingTokensDeps {
  readonly clock: Clock
  readonly random: Random
  /** A token was not returned in time. The origin may have a value that the primary does not know. */
  readonly onOverdue: (namespace: string, key: string) => void
}

export class FencingTokens {
  readonly #deps: FencingTokensDeps
  readonly #byKey = new Map<string, KeyTokens>()
  #size = 0

  constructor(deps: FencingTokensDeps) {
    this.#deps = deps
  }

  get isFull(): boolean {
    return this.#size >= TOKENS_MAX
  }

  /** Whether the writer has to wait for the tokens of others. */
  isBusy(namespace: string, key: string, exclusive: boolean): boolean {
    const keyTokens = this.#byKey.get(rowName(namespace, key))
    if (keyTokens === undefined) return false
    return exclusive || [...keyTokens.open.values()].some(token => token.exclusive)
  }

  open(namespace: string, key: string, { partition, exclusive, kept, lifeMs }: TokenOptions): FencingToken {
    const name = rowName(namespace, key)
    const keyTokens = this.#byKey.get(name) ?? { partition, open: new Map<number, OpenToken>() }
    this.#byKey.set(name, keyTokens)
    const number = 1 + this.#deps.random.integer(Number.MAX_SAFE_INTEGER - 1)
    const disarm = this.#deps.clock.after(Math.max(1, Math.min(lifeMs, LIFE_MS_MAX)), () => {
      this.#remove(name, number)
      this.#deps.onOverdue(namespace, key)
    })
    contest(keyTokens)
    const token = { number, exclusive, kept, disarm, isContested: keyTokens.open.size > 0 }
    keyTokens.open.set(number, token)
    this.#size++
    return token
  }

  /** A writer returns its token. The result is undefined if the value must not be cached. */
  close(namespace: string, key: string, number: number): FencingToken | undefined {
    const name = rowName(namespace, key)
    const token = this.#remove(name, number)
    if (token !== undefined) return token.isContested ? undefined : token
    const keyTokens = this.#byKey.get(name)
    if (keyTokens !== undefined) contest(keyTokens)
    return undefined
  }

  /** The key was changed without a token. The values of open tokens may be older than that, so they are not cached. */
  contest(namespace: string, key: string): void {
    const keyTokens = this.#byKey.get(rowName(namespace, key))
    if (keyTokens !== undefined) contest(keyTokens)
  }

  /** The new primaries do not know these tokens, and treat them as contested. */
  lose(isLost: (partition: number) => boolean): void {
    for (const [name, { partition, open }] of this.#byKey) {
      if (!isLost(partition)) continue
      for (const number of [...open.keys()]) this.#remove(name, number)
    }
  }

  #remove(name: string, number: number): OpenToken | undefined {
    const keyTokens = this.#byKey.get(name)
    const token = keyTokens?.open.get(number)
    if (keyTokens === undefined || token === undefined) return undefined
    token.disarm()
    this.#size--
    keyTokens.open.delete(number)
    if (keyTokens.open.size === 0) this.#byKey.delete(name)
    return token
  }
}

/** All versions of a cache store the same row, so they share its tokens (PROTOCOL T8). */
export function rowName(namespace: string, key: string): string {
  return recordName(withoutVersion(namespace), key)
}

function contest({ open }: KeyTokens): void {
  for (const token of open.values()) token.isContested = true
}
