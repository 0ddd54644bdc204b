/**
 * Calls a loader as the application would without a cache, for a read in shadow mode. There is no permit, no
 * `loadTimeout`, no backoff and no encoding, so nothing but the loader can fail or delay the read.
 */
import { disregard } from '../../base/async.ts'
import type { Key } from '../../base/codec/keys.ts'
import type { Clock } from '../../base/ports/runtime.ts'
import { chosenOf, type Loader, type StoreOptions, threw } from '../../cache/loading/load-result.ts'
import { BATCH_KEYS_MAX, wrongResults } from '../../cache/loading/loader-runner.ts'
import type { CacheDefinition, LoadContext, LoadMany } from '../../cluster/topology/cache-definition.ts'

/** What the loader has returned or thrown for one key. */
export type DirectResult =
  | { readonly value: unknown; readonly storeOptions: StoreOptions }
  | { readonly error: unknown; readonly isExpected: boolean }

export interface DirectCall {
  readonly definition: CacheDefinition
  readonly loader: Loader
  readonly signal: AbortSignal
  readonly clock: Pick<Clock, 'monotonic'>
}

/** Returns a promise for each key, none of which rejects. */
export function loadDirectly(call: DirectCall, keys: readonly Key[]): Promise<DirectResult>[] {
  const { loadMany } = call.loader
  if (loadMany === undefined) return keys.map(key => counted(call, () => loadOne(call, key)))
  const results: Promise<DirectResult>[] = []
  for (let from = 0; from < keys.length; from += BATCH_KEYS_MAX) {
    const batch = keys.slice(from, from + BATCH_KEYS_MAX)
    const loading = loadBatch(call, loadMany, batch)
    results.push(...batch.map((_, index) => counted(call, async () => (await loading)[index] as DirectResult)))
  }
  return results
}

async function loadOne({ definition, loader, signal }: DirectCall, key: Key): Promise<DirectResult> {
  let storeOptions: StoreOptions = {}
  const store: LoadContext['store'] = choice => {
    storeOptions = chosenOf(definition, choice, storeOptions)
  }
  try {
    const value = await loader.load?.(key, { signal, reason: 'miss', previous: undefined, store })
    return resultOf(definition, value, storeOptions)
  } catch (error) {
    return failureOf(definition, error)
  }
}

async function loadBatch(
  { definition, signal }: DirectCall,
  loadMany: LoadMany,
  keys: readonly Key[]
): Promise<DirectResult[]> {
  const storeOptions = new Map<string, StoreOptions>()
  const optionsOf = (key: Key): StoreOptions => storeOptions.get(JSON.stringify(key)) ?? {}
  try {
    const values = await loadMany(Object.freeze(keys), {
      signal,
      reason: () => 'miss',
      previous: () => undefined,
      store: (key, choice) => void storeOptions.set(JSON.stringify(key), chosenOf(definition, choice, optionsOf(key)))
    })
    if (Array.isArray(values)) values.forEach(disregard)
    if (!Array.isArray(values) || values.length !== keys.length) throw wrongResults(values, keys.length)
    return keys.map((key, index) => resultOf(definition, values[index], optionsOf(key)))
  } catch (error) {
    // With several keys, an expected error does not say which row it is about.
    return keys.map(() => (keys.length === 1 ? failureOf(definition, error) : { error, isExpected: false }))
  }
}

/** As in the other modes, a loader may return an error instead of throwing it. */
function resultOf(definition: CacheDefinition, value: unknown, storeOptions: StoreOptions): DirectResult {
  return value instanceof Error ? failureOf(definition, value) : { value, storeOptions }
}

function failureOf(definition: CacheDefinition, error: unknown): DirectResult {
  return { error, isExpected: threw(definition, error).code === 'expectedError' }
}

/** These loads count like all others, so that the metrics show what the origin has to serve. */
async function counted({ definition, clock }: DirectCall, load: () => Promise<DirectResult>): Promise<DirectResult> {
  const beganMs = clock.monotonic()
  const result = await load()
  const { counters } = definition
  if ('error' in result) counters.loadEnded('miss', result.isExpected ? 'absent' : 'failed', undefined)
  else counters.loadEnded('miss', isMissing(result.value) ? 'absent' : 'value', clock.monotonic() - beganMs)
  return result
}

export function isMissing(value: unknown): boolean {
  return value === null || value === undefined
}
