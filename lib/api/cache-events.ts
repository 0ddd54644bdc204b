/**
 * The listeners of one cache. Events of keys come from the event bus of the member. This file subscribes to it only
 * while the application listens.
 */

import { decodeKey, type Key } from '../base/codec/keys.ts'
import { refuse } from '../base/errors.ts'
import { type CacheEventMap, KEY_EVENTS } from '../base/observe/cache-events.ts'
import { Emitter, guarded } from '../base/observe/events.ts'
import type { Cancel } from '../base/ports/runtime.ts'
import type { Runtime } from '../cluster/rpc/runtime.ts'
import { ALL_CACHES } from '../store/range-tombstones.ts'
import type { CacheEvents } from './cache.ts'
import type { WarmResult } from './calls/warm-up.ts'

export interface CacheListenersDeps extends Pick<Runtime, 'cacheEvents' | 'throttledLog'> {
  /** The current definition. A later declaration may bring another namespace. */
  readonly definition: () => { readonly namespace: string }
}

export class CacheListeners {
  readonly #name: string
  readonly #deps: CacheListenersDeps
  readonly #warmUps: Emitter<Pick<CacheEvents, 'warm'>>

  constructor(name: string, deps: CacheListenersDeps) {
    this.#name = name
    this.#deps = deps
    this.#warmUps = new Emitter(deps.throttledLog)
  }

  on<E extends keyof CacheEvents<Key>>(event: E, listener: (event: CacheEvents<Key>[E]) => void): Cancel {
    this.#check(event, listener)
    if (!isKeyEvent(event)) return this.#warmUps.on('warm', listener as (event: CacheEvents['warm']) => void)
    const { cacheEvents, definition, throttledLog } = this.#deps
    // Another member may have sent a malformed key. The error that decoding throws is logged.
    const notify = guarded(
      throttledLog,
      `the event '${event}' of cache '${this.#name}'`,
      (encoded: CacheEventMap[typeof event]) => listener(withDecodedKey(encoded) as CacheEvents<Key>[E])
    )
    const wants = (namespace: string): boolean => namespace === definition().namespace || namespace === ALL_CACHES
    return cacheEvents.listen(event, { wants, notify })
  }

  reportWarmUp(progress: WarmResult & { readonly done: boolean }): void {
    this.#warmUps.emit('warm', progress)
  }

  #check(event: unknown, listener: unknown): void {
    const where = `of cache '${this.#name}'`
    if (event !== 'warm' && !isKeyEvent(event))
      refuse(`the event ${where}`, `one of ${[...KEY_EVENTS, 'warm'].join(', ')}`, event, "Write cache.on('load', …).")
    if (typeof listener !== 'function')
      refuse(`the listener ${where}`, 'a function', listener, `Write cache.on('${String(event)}', event => …).`)
  }
}

function isKeyEvent(event: unknown): event is keyof CacheEventMap {
  return KEY_EVENTS.includes(event as keyof CacheEventMap)
}

function withDecodedKey(event: CacheEventMap[keyof CacheEventMap]): object {
  return 'key' in event ? { ...event, key: decodeKey(event.key) } : event
}
