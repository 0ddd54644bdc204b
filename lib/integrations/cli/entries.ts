/** The commands on values: `get`, `set` and `delete` for one key, and `clear` and `keys` for many. */
import { isMeshError, type PrefixOptions } from '../../index.ts'
import { parseKey, parseTtl, parseValue } from './arguments.ts'
import { type Call, Refused, textLines, WrongUsage } from './call.ts'
import { withMesh } from './connect.ts'
import { jsonText, keyText } from './format.ts'
import { cacheOf } from './reports.ts'

/** It never loads, because looking at a cache should change nothing. */
export function get(call: Call, cacheName: string, keyArgument: string): Promise<void> {
  const key = parseKey(keyArgument)
  return withMesh(call, async mesh => {
    const cache = await cacheOf(mesh, cacheName, call)
    const entry = await cache.getEntry(key, { load: false, timeout: call.timeoutMs }).catch(refuseUndecodable)
    if (entry === undefined) throw noValue(cacheName, keyArgument)
    const { value, version, expiresAt, stale, tags } = entry
    call.show({ lines: textLines(jsonText(value, 2).split('\n')), json: { value, version, expiresAt, stale, tags } })
  })
}

/** This process does not know the options of the cache, so the TTL comes from the command line. */
export function set(call: Call, cacheName: string, keyArgument: string, json: string): Promise<void> {
  const key = parseKey(keyArgument)
  const value = parseValue(json)
  const ttl = parseTtl(call.options.ttl)
  return withMesh(call, async mesh => {
    const cache = await cacheOf(mesh, cacheName, call)
    const version = await cache.set(key, value, { ttl, timeout: call.timeoutMs })
    const until = ttl === 'forever' ? 'It stays fresh for ever.' : `It is fresh for ${ttl}.`
    call.show({ lines: textLines([`The value is set. ${until}`]), json: { version } })
  })
}

// `delete` is a reserved word.
export function deleteValue(call: Call, cacheName: string, keyArgument: string): Promise<void> {
  const key = parseKey(keyArgument)
  return withMesh(call, async mesh => {
    const cache = await cacheOf(mesh, cacheName, call)
    if (!(await cache.invalidate(key, { timeout: call.timeoutMs }))) throw noValue(cacheName, keyArgument)
    call.show({ lines: textLines(['The value is deleted.']), json: { deleted: true } })
  })
}

export function clear(call: Call, cacheName?: string): Promise<void> {
  if (call.options.tag !== undefined) return clearTag(call, call.options.tag, cacheName)
  if (cacheName === undefined)
    throw new WrongUsage('Expected a cache or --tag, got neither. Write for example: cachemesh clear products')
  const range = rangeOf(call)
  return withMesh(call, async mesh => {
    const cache = await cacheOf(mesh, cacheName, call)
    await cache.clear(range)
    const { prefix } = call.options
    const which = prefix === undefined ? 'All values' : `All values whose keys begin with ${prefix}`
    call.show({ lines: textLines([`${which} are deleted.`]), json: { cleared: true } })
  })
}

function clearTag(call: Call, tag: string, cacheName: string | undefined): Promise<void> {
  if (call.options.prefix !== undefined) throw new WrongUsage('Expected --tag or --prefix, got both. Leave one out.')
  return withMesh(call, async mesh => {
    const target = cacheName === undefined ? mesh : await cacheOf(mesh, cacheName, call)
    await target.invalidateTag(tag, { timeout: call.timeoutMs })
    call.show({ lines: textLines([`All values with the tag ${tag} are deleted.`]), json: { cleared: true } })
  })
}

/** Each key is printed when its page arrives, so a large cache needs no memory here. */
export function keys(call: Call, cacheName: string): Promise<void> {
  const range = rangeOf(call)
  return withMesh(call, async mesh => {
    const cache = await cacheOf(mesh, cacheName, call)
    for await (const key of cache.keys(range)) {
      if (!(await call.waitForDrain())) return
      call.show({ lines: textLines([keyText(key)]), json: key })
    }
  })
}

function rangeOf({ options: { prefix }, timeoutMs }: Call): PrefixOptions {
  return prefix === undefined ? { timeout: timeoutMs } : { prefix: parseKey(prefix), timeout: timeoutMs }
}

/** Replaces the mesh's error, whose advice to declare the codec is of no use on the command line. */
function refuseUndecodable(cause: unknown): never {
  if (!isMeshError(cause, 'ERR_MESH_VALUE')) throw cause
  throw new Refused('This command cannot decode the value. If the cache has its own codec, use explain.', { cause })
}

function noValue(cacheName: string, keyArgument: string): Refused {
  return new Refused(`The cache '${cacheName}' has no value for ${keyArgument}. The command explain tells why.`)
}
