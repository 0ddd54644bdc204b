/**
 * The calls that list a cache: `keys`, `entries` and `size`. They get their keys in pages
 * (`cache/client/scatter-gather.ts`).
 */
import { decodeKey, type Key } from '../../base/codec/keys.ts'

export type Pages = AsyncIterable<readonly string[]>

export async function* keysIn(pages: Pages, signal: AbortSignal | undefined): AsyncGenerator<Key, void, void> {
  for await (const page of pages)
    for (const key of page) {
      signal?.throwIfAborted()
      yield decodeKey(key)
    }
}

/** A value that is gone by the time of its page is left out. */
export async function* entriesIn(
  pages: Pages,
  signal: AbortSignal | undefined,
  valuesOf: (keys: readonly Key[]) => Promise<unknown[]>
): AsyncGenerator<readonly [Key, unknown], void, void> {
  for await (const page of pages) {
    const keys = page.map(decodeKey)
    const values = await valuesOf(keys)
    for (const [i, key] of keys.entries()) {
      signal?.throwIfAborted()
      if (values[i] !== undefined) yield [key, values[i]]
    }
  }
}

export async function countKeys(pages: Pages): Promise<number> {
  let count = 0
  for await (const page of pages) count += page.length
  return count
}
