/**
 * Records for a short time which sessions were extended or have ended, so that concurrent requests in other processes
 * can act on it. The marks are counters, which an invalidation of the copies leaves alone.
 *
 * They only save writes, and guard against races and lagging stores. So no request waits long for them, and none fails
 * with them.
 */
import { LRUCache } from 'lru-cache'
import type { Counter, Mesh } from '../../index.ts'
import { exactTtl } from '../shared/exact-ttl.ts'

/** Longer than a save takes between its read and its write, and than a healthy replica lags. */
const ENDED_MS = 60_000
const BRIEFLY = { timeout: 250 }
const KNOWN_IDS_MAX = 10_000

/** Each has its own mark, because the `touch` of a store may do nothing, and must not cause a save to be skipped. */
const EXTENSIONS = ['touch', 'save'] as const
export type Extension = (typeof EXTENSIONS)[number]

/** What this process knows about the marks of extensions. It holds only while the process reads the same copy. */
interface Known {
  readonly loadedAtMs: number
  readonly extendedUntilMs: { [by in Extension]?: number }
}

export class SessionMarks {
  readonly #mesh: Mesh
  readonly #counter: Counter
  readonly #known = new LRUCache<string, Known>({ max: KNOWN_IDS_MAX })

  constructor(mesh: Mesh, name: string) {
    this.#mesh = mesh
    this.#counter = mesh.counter(name, { ttl: ENDED_MS, backups: 0 })
  }

  /** A new copy may follow a write that has released the extension, so the process checks the mark again. */
  noteCopy(id: string, loadedAtMs: number): void {
    if (this.#known.get(id)?.loadedAtMs !== loadedAtMs) this.#known.set(id, { loadedAtMs, extendedUntilMs: {} })
  }

  isKnownExtended(id: string, by: Extension): boolean {
    return (this.#known.get(id)?.extendedUntilMs[by] ?? 0) > Date.now()
  }

  /**
   * True for one request in the whole mesh in that time. The request that has loaded the copy could not take this task,
   * because it may never touch its session, as a WebSocket does not. The time is part of the key, so the mark of a long
   * `maxAge` does not block the extensions of a shorter one.
   */
  async claimExtension(id: string, by: Extension, forMs: number): Promise<boolean> {
    const extendedUntilMs = this.#known.get(id)?.extendedUntilMs ?? {}
    extendedUntilMs[by] = Date.now() + forMs
    try {
      const { value, expiresAt } = await this.#counter.add([by, id, forMs], 1, { ...BRIEFLY, ttl: exactTtl(forMs) })
      extendedUntilMs[by] = Math.min(expiresAt, Date.now() + forMs)
      return value === 1
    } catch (error) {
      this.#mesh.reportFallback('each process extends its sessions by itself', error)
      return true
    }
  }

  /** Lets the next request extend the session. Invalidate the copy afterwards, so that all processes notice it. */
  releaseExtension(id: string, forMs: number): Promise<unknown> {
    const releasing = Promise.all(EXTENSIONS.map(by => this.#counter.reset([by, id, forMs], BRIEFLY)))
    return this.#orWarn(releasing, 'the next extension of a session may be skipped')
  }

  /** With a `generation`, only that one has ended: Fastify's `regenerate()` writes the next one into the same row. */
  markEnded(id: string, generation?: string): Promise<unknown> {
    const marking = this.#counter.set(endedKey(id, generation), 1, BRIEFLY)
    return this.#orWarn(marking, 'a logout was not announced to concurrent requests')
  }

  unmarkEnded(id: string): Promise<unknown> {
    const unmarking = this.#counter.reset(endedKey(id), BRIEFLY)
    return this.#orWarn(unmarking, 'a session with the id of an earlier logout may be refused for a minute')
  }

  /** True if the whole session has ended, or this generation of it. */
  async hasEnded(id: string, generation?: string): Promise<boolean> {
    const keys = generation === undefined ? [endedKey(id)] : [endedKey(id), endedKey(id, generation)]
    const counts = keys.map(key => this.#counter.get(key, BRIEFLY))
    const isMarked = Promise.all(counts).then(all => all.some(count => count > 0))
    return (await this.#orWarn(isMarked, 'a session was not checked for a recent logout')) === true
  }

  #orWarn(call: Promise<unknown>, outcome: string): Promise<unknown> {
    return call.catch(error => this.#mesh.reportFallback(outcome, error))
  }
}

function endedKey(id: string, generation?: string): string[] {
  return generation === undefined ? ['ended', id] : ['ended', id, generation]
}
