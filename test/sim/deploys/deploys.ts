/**
 * Random histories of deploys that change the options of a cache: `backups`, `version` and `persist`. A deploy may stop
 * halfway, so faults also meet members with different options. A second cache in the same partitions is at its `maxBytes`.
 * A spare machine keeps the files of a process that has left, and joins again after a restart of all.
 *
 * One change follows the other, and waits for its backups. So each read must return the last value of its version, and
 * never an older one. A value may be missing only in these cases:
 *
 * - More members have crashed at once, or were cut off, than it has backups.
 * - All processes have exited, and its version was declared with `persist: false`.
 * - All processes start in another version, and one without files may serve before the others have read theirs.
 *
 * `old-versions.ts` has the known limitations that concern a version which no process declares.
 */
import type { Cache } from '../../../lib/api/cache.ts'
import type { Mesh } from '../../../lib/api/mesh.ts'
import type { Random } from '../../../lib/base/ports/runtime.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { type CacheName, type StoredKey, Violation } from '../checkers/checker.ts'
import { expectHealthyEnd } from '../checkers/healthy-end.ts'
import { SHORT_TOMBSTONE_MS } from '../default/trouble.ts'
import { Excuses } from '../excuses.ts'
import { partitionOfKey, storedKeysOf } from '../inspect.ts'
import { WRITTEN_MS } from '../restarts/restarts.ts'
import { type History, played, type Run } from '../run.ts'
import { OldVersions } from './old-versions.ts'

const MEMBER_COUNT = 4
const VERSIONS = [1, 2, 3]
const KEY_COUNT = 48
/** All keys lie in so few partitions that records with different options share a log. */
const PARTITIONS_USED = 16
const KEYS = keysOf('safe')
const BULK_KEYS = keysOf('bulk')
const TAGS = ['a', 'b']
const BULK_BYTES_MAX = 8_000
const BULK_UNITS_MAX = 3_000
/** By then all members agree, and all backups exist. */
const SETTLED_MS = 9_000

export interface DeployKnobs {
  /** Each round has one deploy and one fault. */
  readonly rounds: number
  /** The numbers of backups that a release may have. */
  readonly backupCounts: readonly number[]
  readonly versions: boolean
  /** Some releases have `persist: false`. */
  readonly switchesPersist: boolean
  /** Applications fill the cache with `maxBytes`. */
  readonly bulk: boolean
  /** The checked cache has a loader. So a write also invalidates the values of other versions. */
  readonly loads: boolean
  /** Tombstones expire within a round, and members forget the declarations of old versions as soon. */
  readonly shortTombstones: boolean
  /** A fifth machine takes part now and then. */
  readonly spare: boolean
}

/** The options of the caches in one process. */
interface Release {
  readonly backups: number
  readonly version: number
  readonly persist: boolean
}

interface Written {
  readonly value: number
  readonly tag: string
  backups: number
  mayBeLost: boolean
  /** Members may have skipped it when they read their files. */
  mayBeSkipped?: boolean
}

interface Row {
  readonly key: string
  readonly byVersion: Map<number, Written>
  /** The loader returns this value. */
  inOrigin: number
}

export function runDeploys(seed: number, options: { readonly knobs?: Partial<DeployKnobs> } = {}): Promise<Run> {
  return played(seed, new DeployHistory(seed, options.knobs))
}

class DeployHistory implements History {
  readonly excuses = new Excuses()
  readonly #oldVersions = new OldVersions(this.excuses)
  readonly #t: Cluster
  readonly #random: Random
  readonly #knobs: DeployKnobs
  readonly #rows: Row[] = KEYS.map(key => ({ key, byVersion: new Map(), inOrigin: 0 }))
  readonly #releases: Release[] = []
  /** These members get calls. */
  readonly #serving: Set<number>
  /** The machine that has files and no process. */
  #spare: number | undefined
  /** The releases of all processes so far. */
  readonly #past: Release[] = []
  /** The member that is cut off from the others. */
  #loner: number | undefined
  /** New processes start with this release. */
  #release: Release
  #lastValue = 0
  #loads = 0

  constructor(seed: number, knobs: Partial<DeployKnobs> | undefined) {
    this.#random = seededRandom(seed).fork('deploys')
    const often = (): boolean => this.#random.float() < 0.7
    this.#knobs = {
      rounds: 3,
      backupCounts: often() ? [1, 2] : [0, 1, 2],
      versions: often(),
      switchesPersist: often(),
      bulk: often(),
      loads: !often(),
      shortTombstones: !often(),
      spare: seed % 2 === 0,
      ...knobs
    }
    this.#release = this.#nextRelease()
    this.#t = cluster(MEMBER_COUNT + (this.#knobs.spare ? 1 : 0), {
      seed,
      start: (mesh, index) => this.#declare(mesh, index),
      options: { persist: 'cache', ...(this.#knobs.shortTombstones && { tombstoneTtl: SHORT_TOMBSTONE_MS }) },
      newIds: true
    })
    this.#serving = new Set(this.#members)
  }

  get #members(): number[] {
    return [...this.#t.meshes.keys()].filter(member => member !== this.#spare)
  }

  get summary(): History['summary'] {
    const { steps, lastEvents, traceHash } = this.#t.world
    const knobs = JSON.stringify(this.#knobs)
    return { traceHash, steps, lastEvents, calls: this.#lastValue, originCalls: this.#loads, knobs }
  }

  async play(): Promise<void> {
    await this.#t.run('3s')
    for (let round = 0; round < this.#knobs.rounds; round++) {
      await this.#call(150)
      if (this.#members.length > MEMBER_COUNT) await this.#scaleDown()
      await this.#deploy()
      await this.#call(40)
      if (this.#random.float() < 0.5) await this.#settle()
      const faults = [() => this.#crash(1), () => this.#crash(2), () => this.#cutOff(), () => this.#endAll()]
      await (this.#knobs.spare && this.#random.float() < 0.5 ? this.#endAll() : this.#pick(faults)())
      await this.#settle()
      await this.#t.until(Promise.all(this.#rows.flatMap(row => this.#members.map(member => this.#read(row, member)))))
    }
    if (this.#knobs.shortTombstones) await this.#t.run(SHORT_TOMBSTONE_MS)
    await expectHealthyEnd(this.#t)
  }

  // ── deploys and faults ──

  #nextRelease(): Release {
    const { backupCounts, versions, switchesPersist } = this.#knobs
    const backups = this.#pick(backupCounts)
    const version = this.#pick(VERSIONS)
    const persist = this.#pick([true, true, false])
    return { backups, version: versions ? version : 1, persist: persist || !switchesPersist }
  }

  #declare(mesh: Mesh, index: number): void {
    const release = this.#release
    this.#releases[index] = release
    this.#past.push(release)
    const load = (key: string): number => {
      this.#loads++
      return this.#rowOf(key).inOrigin
    }
    mesh.cache('safe', { ttl: '1h', near: false, ...release, ...(this.#knobs.loads && { load }) })
    mesh.cache('bulk', { ttl: '1h', backups: release.backups, maxBytes: BULK_BYTES_MAX })
  }

  /** Replaces one process after the other, or only some of them. The calls go on meanwhile. */
  async #deploy(): Promise<void> {
    this.#release = this.#nextRelease()
    this.#t.world.note(`deploy ${JSON.stringify(this.#release)}`)
    for (const member of this.#some(this.#pick([1, 2, 4, 4, 4]))) {
      this.#serving.delete(member)
      await this.#callDuring(this.#meshOf(member).leave())
      this.#t.restart(member)
      await this.#callDuring(this.#t.sleep(500 + this.#random.integer(2_000)))
      this.#serving.add(member)
    }
  }

  async #scaleDown(): Promise<void> {
    this.#spare = this.#pick(this.#members)
    this.#serving.delete(this.#spare)
    await this.#callDuring(this.#meshOf(this.#spare).leave())
    this.#t.crash(this.#spare)
    await this.#call(150)
    await this.#t.run(this.#pick(['1s', '70s'] as const))
  }

  /** The spare machine starts together with the others, or when they serve. */
  async #scaleUp(spare: number, exitStamp: number): Promise<void> {
    if (this.#random.float() < 0.5) {
      await this.#t.run(SETTLED_MS)
      await this.#call(40)
      if (this.#random.float() < 0.5) this.#release = this.#nextRelease()
    } else {
      // Without files it serves at once. The others then skip the rest of the records that no peer persists (persistence.md D2).
      const skipped = this.#past
        .map(({ version }) => version)
        .filter(version => version !== this.#release.version || !this.#release.persist)
      for (const version of skipped)
        this.#oldVersions.restoredInPart(version, exitStamp, 'undeclared version restored in part')
      for (const { byVersion } of this.#rows)
        for (const [version, written] of byVersion) written.mayBeSkipped ||= skipped.includes(version)
    }
    // The guide tells operators to delete such files, because later ones may lack the deletes of that version.
    const { version } = this.#release
    if (this.#past.some(release => release.version !== version || !release.persist)) this.#t.diskOf(spare).removeFiles()
    this.#spare = undefined
    await this.#start([spare])
  }

  async #crash(count: number): Promise<void> {
    const members = this.#some(count)
    for (const member of members) {
      this.#serving.delete(member)
      this.#t.crash(member)
    }
    this.#mayLose(({ backups }) => backups < count)
    await this.#t.run(this.#pick([1_000, 4_000]))
    await this.#call(40)
    await this.#start(members)
  }

  /** The member gets no calls, and comes back with old records. */
  async #cutOff(): Promise<void> {
    const member = this.#pick(this.#members)
    this.#serving.delete(member)
    this.#t.cut([member], [...this.#serving])
    this.#loner = member
    this.#mayLose(({ backups }) => backups === 0)
    await this.#t.run('6s')
    await this.#call(150)
    this.#t.heal()
    this.#loner = undefined
    this.#serving.add(member)
  }

  /** The next processes may have another release. */
  async #endAll(): Promise<void> {
    await this.#call(40)
    await this.#t.run(WRITTEN_MS)
    const exitStamp = Math.max(...this.#members.map(member => this.#t.partsOf(member).meshClock.stamp()))
    for (const member of this.#members) this.#t.crash(member)
    const before = this.#members.map(member => this.#releases[member] as Release)
    for (const version of VERSIONS)
      if (before.every(release => release.version === version && !release.persist))
        for (const { byVersion } of this.#rows) byVersion.delete(version)
    if (this.#random.float() < 0.5) this.#release = this.#nextRelease()
    const unpersisted = VERSIONS.filter(version =>
      [...(before.every(release => release.version === version) ? before : this.#past), this.#release].some(
        release => release.version === version && !release.persist
      )
    )
    this.#mayLose((_, version) => unpersisted.includes(version))
    for (const version of unpersisted)
      this.#oldVersions.restoredInPart(version, exitStamp, 'unpersisted version restored in part')
    await this.#start(this.#some(MEMBER_COUNT))
    if (this.#spare !== undefined && this.#random.float() < 0.6) await this.#scaleUp(this.#spare, exitStamp)
  }

  async #start(members: readonly number[]): Promise<void> {
    this.#t.world.note(`start ${JSON.stringify(this.#release)}`)
    for (const member of members) {
      this.#t.restart(member)
      this.#serving.add(member)
      await this.#t.run(this.#pick([0, 0, 500]))
    }
  }

  #mayLose(isAtRisk: (written: Written, version: number) => boolean): void {
    for (const { byVersion } of this.#rows)
      for (const [version, written] of byVersion) written.mayBeLost ||= isAtRisk(written, version)
  }

  // ── calls ──

  async #callDuring(work: Promise<unknown>): Promise<void> {
    await this.#call(20)
    await this.#t.until(work)
  }

  async #call(countMax: number): Promise<void> {
    for (let count = this.#random.integer(countMax + 1); count > 0; count--) {
      const row = this.#pick(this.#rows)
      const member = this.#pick([...this.#serving])
      if (this.#knobs.bulk) await this.#t.until(this.#fillBulk(member))
      await this.#t.until(this.#random.float() < 0.25 ? this.#read(row, member) : this.#change(row, member))
      await this.#t.run(this.#pick([0, 0, 10, 50]))
    }
  }

  #fillBulk(member: number): Promise<unknown> {
    const value = 'x'.repeat(this.#random.integer(BULK_UNITS_MAX))
    return this.#meshOf(member).cache('bulk').set(this.#pick(BULK_KEYS), value)
  }

  /** Makes a change, and notes what each version must have after it (deletes.md T8). */
  #change(row: Row, member: number): Promise<unknown> {
    const { version, backups } = this.#releases[member] as Release
    const cache = this.#cacheOf(member)
    const kind = this.#pick(this.#random.float() < 0.05 ? ['tag', 'clear'] : ['set', 'set', 'set', 'delete', 'touch'])
    const value = ++this.#lastValue
    const tag = this.#pick(TAGS)
    this.#t.world.note(`client ${member} in version ${version}: ${kind} ${row.key} ${value} ${tag}`)
    if (kind === 'touch') {
      // A shorter TTL makes a new record, with the backups of the caller.
      const written = row.byVersion.get(version)
      if (written !== undefined) written.backups = Math.min(written.backups, backups)
      return cache.touch(row.key, this.#pick(['30m', '2h'] as const))
    }
    if (kind === 'tag') {
      for (const { byVersion } of this.#rows)
        for (const [each, written] of byVersion) if (written.tag === tag) byVersion.delete(each)
      return cache.invalidateTag(tag)
    }
    row.inOrigin = value
    if (kind !== 'clear') this.#noteReach(row, kind === 'set' && !this.#knobs.loads ? [version] : VERSIONS)
    if (kind === 'set') {
      row.byVersion.set(version, { value, tag, backups, mayBeLost: false })
      return cache.set(row.key, value, { tags: [tag] })
    }
    const prefix = row.key.slice(0, 2)
    for (const other of this.#rows)
      if (other === row || (kind === 'clear' && other.key.startsWith(prefix))) other.byVersion.clear()
    return kind === 'clear' ? cache.clear({ prefix }) : cache.delete(row.key)
  }

  /** Notes which versions a change of this row reaches. Its primary must know the version, or have the value. */
  #noteReach({ key }: Row, versions: readonly number[]): void {
    const lonerId = this.#loner === undefined ? undefined : this.#meshOf(this.#loner).id
    for (const version of versions) {
      const isDeclared = this.#members.some(member => this.#releases[member]?.version === version)
      const isAtLonerOnly = lonerId !== undefined && this.#holdersOf(key, version).join() === lonerId
      this.#oldVersions.changed(key, version, { isDeclared, isAtLonerOnly })
    }
  }

  #holdersOf(key: string, version: number): string[] {
    return this.#storedValues([key], version).flatMap(({ records }) => [...records.keys()])
  }

  // ── checks ──

  async #read(row: Row, member: number): Promise<void> {
    const { version } = this.#releases[member] as Release
    const value = await this.#cacheOf(member).get(row.key)
    const written = row.byVersion.get(version)
    const expected = this.#knobs.loads ? row.inOrigin : written?.value
    if (value === expected || (value === undefined && written?.mayBeLost)) return
    const isExcused =
      value === undefined
        ? this.excuses.accept('undeclared version restored in part', written?.mayBeSkipped === true)
        : this.#oldVersions.excusesOldValue(row.key, version)
    if (isExcused) return
    throw new Violation(
      value === undefined ? 'a deploy loses nothing' : 'no old value comes back',
      `member ${member} reads ${value} for ${row.key} in version ${version}, expected ${expected}`
    )
  }

  async #settle(): Promise<void> {
    await this.#t.run(SETTLED_MS)
    // This includes versions that no process has now, because a deploy may go back to them.
    for (const version of VERSIONS)
      for (const stored of this.#storedValues(KEYS, version)) {
        this.#oldVersions.judgeReplicas(stored, version)
        if (!this.#knobs.loads) this.#judgeDeleted(stored, version)
      }
  }

  #judgeDeleted(stored: StoredKey, version: number): void {
    const { key, records } = stored
    if (records.size === 0 || this.#rowOf(key).byVersion.has(version)) return
    if (this.#oldVersions.excusesOldValue(key, version) || this.#oldVersions.excusesRestored(stored, version)) return
    throw new Violation('deletes reach all versions', `${[...records.keys()]} have ${key} in version ${version}`)
  }

  /** Tombstones do not count. A backup that is no longer needed may keep one, which does no harm. */
  #storedValues(keys: readonly string[], version: number): StoredKey[] {
    return storedKeysOf(this.#t, this.#members, { safe: keys }, version).map(stored => ({
      ...stored,
      records: new Map([...stored.records].filter(([, { kind }]) => kind === 'value'))
    }))
  }

  #rowOf(key: string): Row {
    return this.#rows[KEYS.indexOf(key)] as Row
  }

  #meshOf(member: number): Mesh {
    return this.#t.meshes[member] as Mesh
  }

  #cacheOf(member: number): Cache<number> {
    return this.#meshOf(member).cache<number>('safe')
  }

  /** Different members in random order. */
  #some(count: number): number[] {
    const remaining = this.#members
    return this.#members.slice(0, count).flatMap(() => remaining.splice(this.#random.integer(remaining.length), 1))
  }

  #pick<T>(list: readonly T[]): T {
    return list[this.#random.integer(list.length)] as T
  }
}

function keysOf(cache: CacheName): string[] {
  const keys: string[] = []
  for (let i = 0; keys.length < KEY_COUNT; i++) if (partitionOfKey(cache, `k${i}`) < PARTITIONS_USED) keys.push(`k${i}`)
  return keys
}
