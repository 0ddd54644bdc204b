/**
 * The reader of a cache that is on and has `verify`. It answers like the plain reader, and now and then passes the key
 * of a read to the `Verifier`. Keys are therefore checked as often as they are read, so the wrong values that the most
 * users get are found first.
 *
 * The processes that have declared the cache share `verify.rate` equally, which needs no messages.
 */
import type { GetOptions } from '../../api/call-options.ts'
import { CacheReader, type CacheReaderDeps, type ManyCall } from '../../api/calls/read-calls.ts'
import { readOptionsOf } from '../../api/requests.ts'
import type { Key } from '../../base/codec/keys.ts'
import type { Random } from '../../base/ports/runtime.ts'
import type { ReadOptions } from '../../cache/client/read-request.ts'
import type { CacheDefinition, Entry } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import type { Verifier } from './verifier.ts'

/** Once a sample is due, each read has this chance. Otherwise it would nearly always be the first read of a request. */
const SAMPLE_CHANCE = 1 / 8

type SamplingReaderDeps = CacheReaderDeps & Pick<Context, 'versions'>

export class SamplingReader extends CacheReader {
  readonly #deps: SamplingReaderDeps
  readonly #verifier: Verifier
  readonly #random: Random
  /** By the monotonic clock. */
  #dueAtMs = Number.NEGATIVE_INFINITY

  constructor(deps: SamplingReaderDeps, verifier: Verifier, random: Random) {
    super(deps)
    this.#deps = deps
    this.#verifier = verifier
    this.#random = random
  }

  override value(
    definition: CacheDefinition,
    key: Key,
    options: GetOptions | undefined,
    readOptions?: ReadOptions
  ): Promise<unknown> {
    const value = super.value(definition, key, options, readOptions)
    if (this.#isDue()) this.#sample(definition, key, readOptions ?? readOptionsOf(definition, options))
    return value
  }

  override entry(
    definition: CacheDefinition,
    key: Key,
    options: GetOptions | undefined
  ): Promise<Entry<unknown> | undefined> {
    const entry = super.entry(definition, key, options)
    if (this.#isDue()) this.#sample(definition, key, readOptionsOf(definition, options))
    return entry
  }

  override many(definition: CacheDefinition, call: ManyCall): Promise<unknown[]> {
    const values = super.many(definition, call)
    const key = this.#isDue() ? this.#anyOf(call.keys) : undefined
    if (key !== undefined) this.#sample(definition, key, call.readOptions)
    return values
  }

  /** The keys have not been checked yet. */
  #anyOf(keys: readonly Key[]): Key | undefined {
    return Array.isArray(keys) ? keys[Math.floor(this.#random.float() * keys.length)] : undefined
  }

  #isDue(): boolean {
    return this.#random.float() < SAMPLE_CHANCE && this.#deps.clock.monotonic() >= this.#dueAtMs
  }

  #sample(definition: CacheDefinition, key: Key, readOptions: ReadOptions): void {
    const { loader } = readOptions
    if (loader === undefined) return
    const spendQuery = (): void => this.#spendQuery(definition)
    spendQuery()
    this.#verifier.sample({ definition, key, readOptions, loader }, spendQuery)
  }

  #spendQuery({ namespace, verifyRate }: CacheDefinition): void {
    const { clock, versions } = this.#deps
    const processes = Math.max(1, versions.membersThat(namespace, () => true).length)
    this.#dueAtMs = Math.max(clock.monotonic(), this.#dueAtMs) + (1_000 * processes) / verifyRate
  }
}
