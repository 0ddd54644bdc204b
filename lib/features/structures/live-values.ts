/**
 * Caches the decoded hashes, sets, lists and streams that commands have used recently. An entry is valid for one
 * version of its record, so a value that was overwritten in another way is a miss.
 */

import { LRUCache } from 'lru-cache'
import { recordName } from '../../base/bytes.ts'
import { uncompressedLength } from '../../base/codec/compression.ts'
import type { RecordKey } from '../../store/scan.ts'
import { countOfParts, kindOf } from './parts.ts'
import type { LiveValue } from './run.ts'

const BYTES_MAX = 32 * 1024 ** 2
/** Caps the size that one value is charged, so that even the largest one stays cached between commands. */
const ONE_VALUE_BYTES_MAX = 24 * 1024 ** 2
/** About the memory of a decoded value: for itself, for each of its parts, and for each encoded byte. */
const BYTES_PER = { value: 1_024, part: 64, byte: 3 } as const

export class LiveValues {
  readonly #values = new LRUCache<string, { live: LiveValue | undefined; stamp: number }>({ maxSize: BYTES_MAX })

  /** Takes the value out, because a command may change it. */
  take({ namespace, key, stamp }: RecordKey & { readonly stamp: number }): LiveValue | undefined {
    const found = this.#values.get(recordName(namespace, key))
    if (found === undefined) return undefined
    const { live } = found
    found.live = undefined
    return found.stamp === stamp ? live : undefined
  }

  /** A string or a number is decoded faster than it is found here. */
  keep({ namespace, key }: RecordKey, stamp: number, live: LiveValue | undefined, bytes: Uint8Array): void {
    if (live === undefined || kindOf(live.value) === 'string') return
    const encodedBytes = key.length + uncompressedLength(bytes)
    const size = BYTES_PER.value + BYTES_PER.part * countOfParts(live.value) + BYTES_PER.byte * encodedBytes
    this.#values.set(recordName(namespace, key), { live, stamp }, { size: Math.min(size, ONE_VALUE_BYTES_MAX) })
  }
}
