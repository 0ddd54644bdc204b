/**
 * The knob `loads` of `full.ts`: a cache with a loader and the default options, whose rows need more memory than the mesh
 * has. So it stores most of them without a backup (replication.md P10), while writes and tombstones keep theirs.
 *
 * A value with a backup and one without may then follow each other under one key. The older one must not stay behind.
 */
import type { LoadingCache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { defaultCodec } from '../../../lib/base/codec/values.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { namespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { mesh, orOurError, times } from '../../support/scenario.ts'
import { Violation } from '../checkers/checker.ts'
import { storedKeysOf } from '../inspect.ts'

const KEYS = times(1_000, i => `${i}`)
const PADDING = new Uint8Array(32_000)
/** Half of the changes go to these keys, so that a change often replaces the record of the last one. */
const HOT_KEYS = 10
const TAGS = 100
const LOAD_MS = 2
const FILL_READS = 40

interface Value {
  readonly version: number
  readonly padding: Uint8Array
}

/** A row of the database. */
interface Row {
  version: number
  /** The version of the last change that the cache has confirmed. */
  confirmed: number
  isChanging: boolean
}

export class FullRows {
  loads = 0
  readonly #rows = new Map<string, Row>(KEYS.map(key => [key, { version: 1, confirmed: 1, isChanging: false }]))
  readonly #t: Cluster
  readonly #random: Random

  constructor(t: Cluster) {
    this.#t = t
    this.#random = t.random.fork('rows')
  }

  static declare(member: Mesh, rows: () => FullRows): void {
    const load = (key: string): Promise<Value> => rows().#load(key)
    member.cache<Value, string>('rows', { ttl: '1h', load, tags: (_, key) => [tagOf(key)] })
  }

  /** Reads until the cache has had to load evicted rows again. */
  async fill(serving: readonly number[]): Promise<void> {
    for (let step = 0; step < KEYS.length / FILL_READS; step++)
      await this.#t.until(Promise.all(times(FILL_READS, () => this.#read(serving))))
    const namespace = namespaceOf('rows', 1)
    if (serving.every(member => this.#t.partsOf(member).store.withoutBackupsIn(namespace).values === 0))
      throw new Violation('a cache that lacks memory loads without backups', 'each row has a backup')
  }

  /** All members read. Only the first one changes rows, because it has no fault of its own. */
  step(serving: readonly number[]): void {
    for (let i = 0; i < 3; i++) void this.#read(serving)
    void this.#changeAny(this.#cacheOf(serving[0] as number))
  }

  async judge(serving: readonly number[], when: string): Promise<void> {
    const cache = this.#cacheOf(serving[0] as number)
    const entries = await this.#t.until(
      Promise.all(KEYS.map(key => cache.getEntry(key, { load: false, from: 'primary' })))
    )
    for (const [i, [key, { confirmed }]] of [...this.#rows].entries()) {
      const version = entries[i]?.value.version ?? confirmed
      if (version < confirmed)
        throw new Violation('no old value comes back', `${when}, row ${key} is ${version}, expected ${confirmed}`)
    }
    this.#judgeReplicas(serving, when)
  }

  /** An old value at a backup is invisible until its primary fails. */
  #judgeReplicas(serving: readonly number[], when: string): void {
    for (const { key, records } of storedKeysOf(this.#t, serving, { rows: KEYS })) {
      const { confirmed } = this.#rowOf(key)
      for (const [id, { kind, bytes }] of records) {
        const version = kind === 'value' ? (defaultCodec.decode(bytes) as Value).version : confirmed
        if (version < confirmed)
          throw new Violation(
            'no replica keeps an old value',
            `${when}, row ${key} is ${version} at ${id}, expected ${confirmed}`
          )
      }
    }
  }

  async #load(key: string): Promise<Value> {
    const value = this.#valueOf(key)
    this.loads++
    await this.#t.sleep(LOAD_MS)
    return value
  }

  #read(serving: readonly number[]): Promise<unknown> {
    return orOurError(this.#cacheOf(serving[this.#random.integer(serving.length)] as number).get(this.#anyKey()))
  }

  #changeAny(cache: LoadingCache<Value, string>): Promise<void> {
    const key = this.#random.float() < 0.5 ? `${this.#random.integer(HOT_KEYS)}` : this.#anyKey()
    const roll = this.#random.float()
    if (roll < 0.3) return this.#change([key], () => cache.delete(key))
    if (roll < 0.55) return this.#change([key], () => cache.set(key, this.#valueOf(key)))
    if (roll < 0.95) return this.#refresh(cache, key)
    const tagged = KEYS.filter(other => tagOf(other) === tagOf(key))
    return this.#change(tagged, () => cache.invalidateTag(tagOf(key)))
  }

  /** A refresh may join a load that began before the row changed. The next one cannot. */
  #refresh(cache: LoadingCache<Value, string>, key: string): Promise<void> {
    return this.#change([key], async () => {
      const { version } = await cache.refresh(key)
      if (version < this.#rowOf(key).version) await cache.refresh(key)
    })
  }

  /** Changes the rows in the database, and then in the cache. */
  async #change(keys: readonly string[], call: () => Promise<unknown>): Promise<void> {
    const rows = keys.map(key => this.#rowOf(key))
    if (rows.some(row => row.isChanging)) return
    for (const row of rows) {
      row.isChanging = true
      row.version++
    }
    const confirm = (): void => {
      for (const row of rows) row.confirmed = row.version
    }
    await orOurError(call().then(confirm))
    for (const row of rows) row.isChanging = false
  }

  /** Low keys are popular. */
  #anyKey(): string {
    return KEYS[Math.floor(KEYS.length * this.#random.float() ** 2)] as string
  }

  #rowOf(key: string): Row {
    return this.#rows.get(key) as Row
  }

  #valueOf(key: string): Value {
    return { version: this.#rowOf(key).version, padding: PADDING }
  }

  #cacheOf(member: number): LoadingCache<Value, string> {
    return mesh(this.#t, member).cache('rows') as unknown as LoadingCache<Value, string>
  }
}

function tagOf(key: string): string {
  return `group-${Number(key) % TAGS}`
}
