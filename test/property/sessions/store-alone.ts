/**
 * The store alone, and the differences from it that `lib/docs/integrations/sessions.md` lists. No other difference is
 * accepted, so add one here only together with its entry in that guide.
 *
 * Where the guide allows two outcomes, or two requests race, the play makes a choice. The test tries all choices.
 */
import { vi } from 'vitest'
import { drained } from '../../../lib/adapters/node-runtime.ts'
import { World } from '../../../lib/sim/world.ts'
import { type Callback, type Quirks, SimulatedStore, type Stored } from '../../integrations/session/simulated-store.ts'
import { CACHE_TTL_MS, type Setup, STEP_MS } from './history.ts'
import { contentOf, type Move, type Side } from './play.ts'
import type { OpenRequest } from './web-process.ts'

/** "An idle session can end earlier or later", by two lives of a copy. A cookie in a header has whole seconds. */
export const EXPIRY_TOLERANCE_MS = 2 * CACHE_TTL_MS + STEP_MS

const LOGOUT_REMEMBERED_MS = 60_000
const START_MS = 1_800_000_000_000
const READING: ReadonlySet<string> = new Set(['begin', 'respond', 'touch', 'reload', 'pause'])

export type Choose = () => boolean

/** What the differences depend on. */
interface Trail {
  /** The content of the session that it has read. */
  read?: string
  hasSaved?: boolean
  /** While it was open, another request has saved or changed something. */
  isOverlapped: boolean
}

export class StoreAlone implements Side {
  readonly store: ListedDifferences
  readonly #world = new World(drained)
  readonly #choose: Choose
  readonly #open = new Map<OpenRequest, Trail>()
  readonly #writers = new Set<OpenRequest>()

  constructor({ quirks }: Setup, choose: Choose) {
    this.#choose = choose
    const sleep = (ms: number) => new Promise<void>(resolve => this.#world.after(ms, undefined, resolve))
    this.store = new ListedDifferences(sleep, quirks, choose)
    vi.spyOn(Date, 'now').mockImplementation(() => START_MS + this.#world.nowMs)
  }

  storeFor(): object {
    return this.store
  }

  run(ms: number): Promise<void> {
    return this.#world.run(ms)
  }

  /** Moves that race take effect in one order or the other. */
  async step(moves: readonly Move[]): Promise<void> {
    const ordered = moves.length > 1 && this.#choose() ? moves.toReversed() : moves
    for (const move of moves) this.#track(move)
    for (const { request, start } of ordered) {
      this.store.caller = this.#open.get(request) as Trail
      start()
      await this.run(STEP_MS / 10)
    }
    await this.run(STEP_MS - (ordered.length * STEP_MS) / 10)
    for (const { request, action } of moves) if (action.does === 'respond') this.#close(request)
  }

  #track({ request, action }: Move): void {
    this.#open.getOrInsert(request, { isOverlapped: false })
    if (!READING.has(action.does)) this.#writers.add(request)
    for (const [reader, each] of this.#open) each.isOverlapped ||= this.#writers.values().some(one => one !== reader)
  }

  #close(request: OpenRequest): void {
    this.#open.delete(request)
    this.#writers.delete(request)
  }
}

class ListedDifferences extends SimulatedStore {
  /** The request that is calling the store. */
  caller!: Trail
  readonly #choose: Choose
  readonly #destroyedAtMs = new Map<string, number>()
  /** The request whose `save()` has written the expiry that it had read, until another write replaces that. */
  readonly #earlySavers = new Map<string, Trail>()
  /** The cookie expiries that touches have replaced since each session was saved. */
  readonly #replacedExpiries = new Map<string, { readonly atMs: number; readonly expires: unknown }[]>()

  constructor(sleep: (ms: number) => Promise<void>, quirks: Quirks, choose: Choose) {
    super(sleep, quirks)
    this.#choose = choose
  }

  /** "A logout takes effect at once", even if the store still has the row. */
  override get(id: string, callback: Callback): void {
    if (this.#wasJustDestroyed(id)) return callback()
    super.get(id, (error, stored) => {
      if (!stored) return callback(error)
      this.caller.read = contentOf(stored)
      callback(error, this.#withOlderExpiry(id, stored) as never)
    })
  }

  override destroy(id: string, callback: Callback): void {
    this.#destroyedAtMs.set(id, Date.now())
    super.destroy(id, callback)
  }

  override set(id: string, stored: Stored, callback: Callback): void {
    const isDiscarded = this.#staysEnded(id) || this.#skipsRenewal(id, stored)
    this.caller.hasSaved = true
    if (isDiscarded) return callback()
    if (isOutdated(stored)) this.#earlySavers.set(id, this.caller)
    else this.#earlySavers.delete(id)
    this.#replacedExpiries.delete(id)
    super.set(id, stored, callback)
  }

  override touch(id: string, stored: Stored, callback: Callback): void {
    if (this.#skipsRenewal(id, stored)) return callback()
    this.#earlySavers.delete(id)
    const expires = this.unexpired(id)?.cookie.expires
    this.#replacedExpiries.getOrInsert(id, []).push({ atMs: Date.now(), expires })
    super.touch(id, stored, callback)
  }

  override compareAndSet(id: string, generation: string, stored: Stored, callback: Callback): void {
    if (this.#skipsRenewal(id, stored)) callback()
    else super.compareAndSet(id, generation, stored, callback)
  }

  /** "`cookie.expires` can be that from before the last extension", for the life of a copy. */
  #withOlderExpiry(id: string, stored: Stored): Stored {
    const older = this.#replacedExpiries.get(id)?.find(({ atMs, expires }) => {
      const differs = Date.parse(String(stored.cookie.expires)) - Date.parse(String(expires)) > CACHE_TTL_MS
      return differs && Date.now() - atMs <= CACHE_TTL_MS && this.#choose()
    })
    return older === undefined ? stored : { ...stored, cookie: { ...stored.cookie, expires: older.expires as string } }
  }

  #wasJustDestroyed(id: string): boolean {
    return Date.now() - (this.#destroyedAtMs.get(id) ?? 0) < LOGOUT_REMEMBERED_MS
  }

  /**
   * "A session that has ended stays so." It has not ended if the request's own `save()` has let it expire. So a request
   * that has saved before notices a logout only while the mesh remembers it.
   */
  #staysEnded(id: string): boolean {
    if (this.#wasJustDestroyed(id)) return true
    const row = this.rows.get(id)
    if (row === undefined) return this.#destroyedAtMs.has(id) && (!this.caller.hasSaved || this.#choose())
    return row.expiresAt <= Date.now() && this.#earlySavers.get(id) !== this.caller && this.#choose()
  }

  /**
   * "A request that only reads seldom undoes a concurrent change." A request also counts as a reader if it has only
   * given its cookie the settings that the store has by now.
   */
  #skipsRenewal(id: string, stored: Stored): boolean {
    const { read, isOverlapped } = this.caller
    if (read === undefined || !isOverlapped) return false
    const withCurrentCookie = contentOf({ ...JSON.parse(read), cookie: this.unexpired(id)?.cookie ?? {} })
    return [read, withCurrentCookie].includes(contentOf(stored as never)) && this.#choose()
  }
}

function isOutdated({ cookie }: Stored): boolean {
  const renewedAtMs = Number(cookie.expires ?? Number.NaN) - (cookie.originalMaxAge ?? 0)
  return Date.now() - renewedAtMs > EXPIRY_TOLERANCE_MS
}
