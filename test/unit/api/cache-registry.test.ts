import { describe, expect, it } from 'vitest'
import { CacheRegistry } from '../../../lib/api/cache-registry.ts'
import { NO_CALLS } from '../../../lib/api/feature-calls.ts'
import { Redeclarations } from '../../../lib/api/redeclarations.ts'
import { ShortTtlWarning } from '../../../lib/base/observe/short-ttl-warning.ts'
import { noLog } from '../../../lib/base/ports/runtime.ts'
import { CacheCatalog, type CacheDefinition, type Entry } from '../../../lib/cluster/topology/cache-definition.ts'

type Merge = NonNullable<CacheDefinition['merge']>

/** A registry without the rest of a member. `declare` returns the merge function. `detachedCalls` counts calls by `detach`. */
function registry(): { declare: (options: object) => Merge | undefined; detachedCalls: () => number } {
  let detachedCalls = 0
  const detach = <T>(run: () => T): T => {
    detachedCalls++
    return run()
  }
  const definitions: CacheDefinition[] = []
  const catalog = new CacheCatalog()
  catalog.declared.on(definition => definitions.push(definition))
  const caches = new CacheRegistry({
    detach,
    log: noLog,
    shortTtlWarning: new ShortTtlWarning(noLog),
    redeclarations: new Redeclarations(noLog, false),
    calls: NO_CALLS,
    catalog
  } as never)
  const declare = (options: object): Merge | undefined => {
    caches.cache('products', { ttl: '1h', ...options } as never)
    return definitions.at(-1)?.merge
  }
  return { declare, detachedCalls: () => detachedCalls }
}

const entry = (value: unknown): Entry<unknown> => ({ value }) as Entry<unknown>

describe('the merge of a cache', () => {
  it('runs outside the async context of any caller', () => {
    const { declare, detachedCalls } = registry()
    const merge = declare({ merge: (a: Entry<number>, b: Entry<number>) => a.value + b.value })
    expect(merge?.(entry(1), entry(2))).toBe(3)
    expect(detachedCalls()).toBe(1)
  })

  it("is replaced by a new function, removed by 'latest', and kept if none is given", () => {
    const { declare } = registry()
    expect(declare({})).toBeUndefined()
    expect(declare({ merge: () => 'first' })?.(entry(1), entry(2))).toBe('first')
    expect(declare({ merge: () => 'second' })?.(entry(1), entry(2))).toBe('second')
    expect(declare({})?.(entry(1), entry(2))).toBe('second')
    expect(declare({ merge: 'latest' })).toBeUndefined()
  })
})
