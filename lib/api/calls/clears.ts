/** The calls that drop values in all members: `clear` and `invalidateTag`. */

import { decodeTags, encodeTags } from '../../base/codec/tags.ts'
import { MeshError } from '../../base/errors.ts'
import { traced } from '../../base/ports/tracing.ts'
import type { CallTracker } from '../../cache/client/call-tracker.ts'
import type { ScatterGather } from '../../cache/client/scatter-gather.ts'
import { type CacheDefinition, mayBeStale } from '../../cluster/topology/cache-definition.ts'
import type { Context } from '../../cluster/topology/context.ts'
import { ALL_CACHES } from '../../store/range-tombstones.ts'
import { type ClearOptions, type DeleteOptions, prefixOf, runCall } from '../call-options.ts'

interface ClearDeps extends Pick<Context, 'tracing' | 'timeoutMs'> {
  readonly scatterGather: ScatterGather
  readonly callTracker: CallTracker
}

/** Drops all values of a cache or counter, or those under a prefix. */
export async function clearKeys(
  { scatterGather, callTracker, timeoutMs }: ClearDeps,
  definition: CacheDefinition,
  options: ClearOptions | undefined
): Promise<void> {
  const soft = options?.soft === true && mayBeStale(definition)
  const cleared = { kind: 'prefix', texts: [prefixOf(options, definition.name)], soft } as const
  await runCall(timeoutMs, options, ms => callTracker.track(scatterGather.clear(definition, cleared, ms)))
}

/** All caches, even those that only other processes have declared. */
const EVERY_CACHE = { name: '', namespace: ALL_CACHES } as const

/** Drops all values with one of these tags from a cache, or without a definition, from all caches. */
export async function invalidateTags(
  { scatterGather, callTracker, tracing, timeoutMs }: ClearDeps,
  definition: CacheDefinition | undefined,
  tags: string | readonly string[],
  options: DeleteOptions | undefined
): Promise<void> {
  const target = definition ?? EVERY_CACHE
  if (tags === undefined) throw noTags(definition)
  const texts = decodeTags(encodeTags(typeof tags === 'string' ? [tags] : tags, tagsText(definition)))
  if (texts.length === 0) return
  const soft = options?.soft === true && (definition === undefined || mayBeStale(definition))
  await traced(
    tracing.invalidateTag,
    () => ({ cache: definition?.name, key: texts.join(' ') }),
    () =>
      runCall(timeoutMs, options, ms =>
        callTracker.track(scatterGather.clear(target, { kind: 'tag', texts, soft }, ms))
      )
  )
}

function tagsText(definition: CacheDefinition | undefined): string {
  return definition === undefined ? 'the tags to invalidate' : `the tags to invalidate in cache '${definition.name}'`
}

function noTags(definition: CacheDefinition | undefined): MeshError {
  const text = `Expected ${tagsText(definition)} to be a string or a list of strings, got undefined. Write invalidateTag('user:42').`
  return new MeshError('ERR_MESH_OPTION', text, definition && { cache: definition.name })
}
