/**
 * The reader of a cache that is off. A read with a loader takes the path of a process without a quorum
 * (`cache/client/fallback-load.ts`): it loads here, stores nothing, and stays within `loadConcurrency` and the breaker.
 * Unlike there, it shares no load with another caller, whose row may be older or belong to another user.
 */
import type { GetOptions } from '../../api/call-options.ts'
import { CacheReader, type ManyCall } from '../../api/calls/read-calls.ts'
import { readOptionsOf, readRequestOf } from '../../api/requests.ts'
import type { Key } from '../../base/codec/keys.ts'
import { decodeAnswer } from '../../cache/client/near-first-reader.ts'
import type { ReadOptions } from '../../cache/client/read-request.ts'
import type { CacheDefinition, Entry } from '../../cluster/topology/cache-definition.ts'

export class BypassingReader extends CacheReader {
  override readonly mode = 'off'

  override value(
    definition: CacheDefinition,
    key: Key,
    options: GetOptions | undefined,
    readOptions = readOptionsOf(definition, options)
  ): Promise<unknown> {
    return this.request(readRequestOf(definition, key, bypassing(readOptions)), options, decodeAnswer)
  }

  override entry(
    definition: CacheDefinition,
    key: Key,
    options: GetOptions | undefined
  ): Promise<Entry<unknown> | undefined> {
    const readOptions = bypassing(readOptionsOf(definition, options))
    return this.request(readRequestOf(definition, key, readOptions), options, this.entryOf)
  }

  override many(definition: CacheDefinition, call: ManyCall): Promise<unknown[]> {
    return super.many(definition, { ...call, readOptions: bypassing(call.readOptions) })
  }

  /** Its callers go on to `get` after a miss. */
  override peek(): undefined {}
}

function bypassing(readOptions: ReadOptions): ReadOptions {
  return readOptions.loader === undefined ? readOptions : { ...readOptions, freshness: 'fresh', bypasses: 'cache' }
}
