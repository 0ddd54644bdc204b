/**
 * The hashes, sets and lists that commands have used last, decoded. A version names the bytes of a record. So a value that
 * was written in another way meanwhile is not found here.
 */
import { LRUCache } from 'lru-cache'
import { kindOf } from './parts.ts'
import type { LiveValue } from './run.ts'

/** Their encoded bytes. Decoded they take about three times as many. */
const BYTES_MAX = 8 * 1024 ** 2

interface Place {
  readonly namespace: string
  readonly key: string
}

export class LiveValues {
  readonly #values = new LRUCache<string, { live: LiveValue | undefined; stamp: number }>({ maxSize: BYTES_MAX })

  /** Takes the value out, because a command may change it. */
  take({ namespace, key, stamp }: Place & { readonly stamp: number }): LiveValue | undefined {
    const found = this.#values.get(`${namespace}\n${key}`)
    if (found === undefined) return undefined
    const { live } = found
    found.live = undefined
    return found.stamp === stamp ? live : undefined
  }

  /** A text or a number is decoded faster than it is found here. */
  keep({ namespace, key }: Place, stamp: number, live: LiveValue | undefined, bytes: Uint8Array): void {
    if (live === undefined || kindOf(live.value) === 'string') return
    this.#values.set(`${namespace}\n${key}`, { live, stamp }, { size: bytes.length })
  }
}
