/** The module hook that `partitions.ts` registers. Node runs it in a thread of its own. */
import type { InitializeHook, LoadHook } from 'node:module'

const CONSTANT = /(?<=const PARTITIONS = )\w+/

let partitions: string

export const initialize: InitializeHook<string> = count => {
  partitions = count
}

export const load: LoadHook = async (url, context, nextLoad) => {
  const loaded = await nextLoad(url, context)
  if (!url.endsWith('/placement/hash.js')) return loaded
  const source = String(loaded.source)
  if (!CONSTANT.test(source))
    throw new Error(`Expected the constant PARTITIONS in ${url}. Adapt this hook to that file.`)
  return { ...loaded, source: source.replace(CONSTANT, partitions) }
}
