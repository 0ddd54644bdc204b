/**
 * A cache with `verify`, whose mode the members switch at random. It has an origin of its own, because the checkers of
 * `loaded` would count each comparison as a second load of its key.
 *
 * The usual checkers judge its reads. A mismatch is passed to them as the stale read that it reports, so it is a
 * violation wherever that read would be one.
 */
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { CACHE_MODES } from '../../../lib/base/observe/cache-counters.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { type ClientCall, Violation } from '../checkers/checker.ts'
import type { Knobs } from '../knobs.ts'
import { usualAcks } from './caches.ts'
import type { Calls } from './calls.ts'

const CACHE = 'audited'
const KEYS = ['a0', 'a1', 'a2']
const GRACE_MS = 1_000
const LOAD_MS_MAX = 50
/** The time from a commit to its invalidation. */
const WRITE_MS_MAX = 100
const SWITCH_SHARE = 0.02
const WRITE_SHARE = 0.08

export interface AuditedHooks {
  cluster(): Cluster
  reportStaleRead(read: ClientCall): void
  reportViolation(violation: Violation): void
}

export class Audited {
  readonly #knobs: Knobs
  readonly #random: Random
  readonly #hooks: AuditedHooks
  readonly #holdOffMs: number
  /** For each key, the times of its commits. The row is their number. */
  readonly #commits = new Map<string, number[]>(KEYS.map(key => [key, []]))

  constructor(knobs: Knobs, random: Random, hooks: AuditedHooks) {
    this.#knobs = knobs
    this.#random = random
    this.#hooks = hooks
    this.#holdOffMs = random.float() < 0.5 ? 0 : 300
  }

  declare(mesh: Mesh, member: number): void {
    const { near, backups } = this.#knobs
    /** The row that the latest comparison of each key has loaded in this process. */
    const comparedRows = new Map<string, number>()
    const cache = mesh.cache<number, string>(CACHE, {
      ttl: '1h',
      near,
      backups,
      ...usualAcks(this.#knobs),
      holdOff: this.#holdOffMs,
      verify: { rate: 50, grace: GRACE_MS },
      load: async (key, { reason }) => {
        const row = this.#commitsOf(key).length
        await this.#hooks.cluster().sleep(this.#random.float() * LOAD_MS_MAX)
        if (reason === 'early') comparedRows.set(key, row)
        return row
      }
    })
    cache.on('mismatch', ({ key }) => this.#judgeMismatch(member, key, comparedRows.get(key) ?? 0))
  }

  /** Two loads, `GRACE_MS` apart, have returned `row`. The cache served an older one when the second of them began. */
  #judgeMismatch(member: number, key: string, row: number): void {
    const endedMs = this.#hooks.cluster().now
    const beganMs = (this.#commitsOf(key)[row - 1] ?? Number.POSITIVE_INFINITY) + GRACE_MS
    if (beganMs <= endedMs)
      this.#hooks.reportStaleRead({
        kind: 'get',
        cache: CACHE,
        key,
        member,
        value: row - 1,
        isNear: true,
        beganMs,
        endedMs
      })
    else
      this.#hooks.reportViolation(
        new Violation(
          'a mismatch is certain',
          `member ${member} reported ${key} at ${endedMs}, within the grace of row ${row}`
        )
      )
  }

  callSomething(calls: Calls): void {
    const cluster = this.#hooks.cluster()
    const member = this.#random.integer(cluster.meshes.length)
    if (!cluster.isAlive(member)) return
    const key = KEYS[this.#random.integer(KEYS.length)] as string
    const cache = this.#cacheOf(member)
    const roll = this.#random.float()
    if (roll < SWITCH_SHARE) calls.runUnjudged(cache.setMode([...CACHE_MODES, undefined][this.#random.integer(4)]))
    else if (roll < WRITE_SHARE) void this.#write(calls, member, key)
    else for (let i = 0; i < 3; i++) this.#read(calls, member, key)
  }

  async #write(calls: Calls, member: number, key: string): Promise<void> {
    const cluster = this.#hooks.cluster()
    const cache = this.#cacheOf(member)
    const wrote = this.#commitsOf(key).push(cluster.now)
    await cluster.sleep(this.#random.float() * WRITE_MS_MAX)
    if (!cluster.isAlive(member) || cache !== this.#cacheOf(member)) return
    const call = {
      kind: 'delete',
      cache: CACHE,
      key,
      member,
      wrote,
      backups: this.#knobs.backups,
      acks: 'all'
    } as const
    await calls.run(call, () => cache.invalidate(key).then(() => ({})))
  }

  /** Unless the cache is on, a read gets the current row whatever has failed. In shadow mode, it cannot fail either. */
  #read(calls: Calls, member: number, key: string): void {
    const cache = this.#cacheOf(member)
    const { mode, reads } = cache.stats()
    const row = this.#commitsOf(key).length
    const hasLeft = this.#hooks.cluster().meshes[member]?.state === 'left'
    void calls.run({ kind: 'get', cache: CACHE, key, member }, async () => {
      const reading = cache.get(key)
      const isNear = mode === 'on' && cache.stats().reads.near > reads.near
      const value = await reading.catch((error: unknown) => {
        if (mode !== 'shadow' || hasLeft) throw error
        throw new Violation('shadow mode is harmless', `a read of ${key} by member ${member} failed: ${error}`)
      })
      if (mode !== 'on' && value < row)
        throw new Violation(
          'a mode bypasses the cache',
          `member ${member} read ${value} of ${key} in the mode ${mode}, not ${row}`
        )
      return { value, ...(isNear && { isNear }) }
    })
  }

  /** Call it when the mesh has settled. */
  checkModes(members: readonly number[]): void {
    const modes = members.map(member => this.#cacheOf(member).stats().mode)
    if (new Set(modes).size > 1) throw new Violation('members agree on the mode', `members ${members} have ${modes}`)
  }

  #commitsOf(key: string): number[] {
    return this.#commits.get(key) as number[]
  }

  #cacheOf(member: number): LoadingCache<number> {
    return (this.#hooks.cluster().meshes[member] as Mesh).cache(CACHE) as unknown as LoadingCache<number>
  }
}
