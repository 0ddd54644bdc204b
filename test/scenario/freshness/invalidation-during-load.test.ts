/**
 * A key is invalidated during its load. Each run does that after a different event of the simulator, in a new mesh. The
 * origin changes its row at the same moment. After the invalidation, no later caller may get the old value, and no
 * member may store it.
 *
 * Each scenario covers only some of the events. Scenarios begin at different events, so together they cover more.
 *
 * Each run has two keys, one after the other. All members read the first key again at once, and the second one later. A
 * read at once begins a new load. Its newer version would hide that the old value was stored too late.
 */
import { afterEach, describe, expect, it, vi } from 'vitest'
import { SingleFlight } from '../../../lib/cache/loading/single-flight.ts'
import { Store } from '../../../lib/store/store.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { keysOf, mesh, watch } from '../../support/scenario.ts'

const FORM_MS = 500
const ORIGIN_MS = 12
/** The other members read the key at these times: during the load, and near its end. */
const READS_AT_MS = [4, 11]
/** After this time, every load has completed. */
const SETTLE_MS = 60
const PRIMARY = 0
const CALLER = 1
const OTHER = 2
const MEMBERS = [PRIMARY, CALLER, OTHER]
/** Each scenario covers about this many of its events. */
const MOMENTS = 6
const OLD = 1
const NEW = 2

type Kind = 'load' | 'getOrSet'
type Invalidation = 'delete' | 'set' | 'clear'
/** When the members read the key again. */
type NextReads = 'at once' | 'later'

interface Scenario {
  readonly kind: Kind
  /** The member that reads first. With getOrSet it gets the lease. */
  readonly first: number
  readonly invalidation: Invalidation
  readonly by: number
  readonly backups: number
}

interface Read {
  /** The read began after the invalidation had completed. */
  readonly isLater: boolean
  readonly member: number
  readonly result: { state: string; value: number | undefined; error: unknown }
}

/** Two keys for all runs. Every mesh has the same seed, so their primary is always the same. */
let keys: readonly string[] | undefined

/** A key that callers at all members load, and that is invalidated at any time. */
class LoadedKey {
  readonly t: Cluster
  readonly reads: Read[] = []
  readonly #kind: Kind
  readonly #key: string
  #row = OLD
  isInvalidated = false
  calls = 0

  constructor(t: Cluster, kind: Kind, key: string) {
    this.t = t
    this.#kind = kind
    this.#key = key
  }

  /** Makes a new mesh with two keys. */
  static async pair({ kind, backups }: Scenario): Promise<[LoadedKey, LoadedKey]> {
    const loads = new Map<string, LoadedKey>()
    const t: Cluster = cluster(MEMBERS.length, {
      seed: 400,
      start: member => {
        const load = (key: unknown): Promise<number> => (loads.get(key as string) as LoadedKey).#origin()
        if (kind === 'load') member.cache('products', { ttl: '1h', backups, load })
        else member.cache('products', { ttl: '1h', backups })
      }
    })
    await t.run(FORM_MS)
    keys ??= keysOf(t, PRIMARY, 2)
    for (const key of keys) loads.set(key, new LoadedKey(t, kind, key))
    return [...loads.values()] as [LoadedKey, LoadedKey]
  }

  /** The row is read first and arrives later, as with a real database. So it may be old. */
  async #origin(): Promise<number> {
    this.calls++
    const row = this.#row
    await this.t.sleep(ORIGIN_MS)
    return row
  }

  begin(first: number): void {
    this.read(first)
    const others = MEMBERS.filter(index => index !== first)
    for (const ms of READS_AT_MS) for (const index of others) void this.t.sleep(ms).then(() => this.read(index))
  }

  read(member: number): void {
    const cache = mesh(this.t, member).cache<number>('products')
    const value = this.#kind === 'load' ? cache.get(this.#key) : cache.getOrSet(this.#key, () => this.#origin())
    this.reads.push({ isLater: this.isInvalidated, member, result: watch(this.t, value) })
  }

  get hasEnded(): boolean {
    return this.reads.every(({ result }) => result.state !== 'pending')
  }

  async invalidate({ invalidation, by }: Scenario): Promise<void> {
    this.#row = NEW
    const cache = mesh(this.t, by).cache<number>('products')
    if (invalidation === 'delete') await this.t.until(cache.delete(this.#key))
    else if (invalidation === 'clear') await this.t.until(cache.clear())
    else await this.t.until(cache.set(this.#key, NEW))
    this.isInvalidated = true
  }
}

/** All values that any member stores during `work`. */
async function storedDuring(work: () => Promise<void>): Promise<Buffer[]> {
  const stored: Buffer[] = []
  const { put } = Store.prototype
  Store.prototype.put = function (this: Store, entry) {
    const bytes = Buffer.from(entry.bytes)
    const isStored = put.call(this, entry)
    if (isStored && entry.kind === 'value') stored.push(bytes)
    return isStored
  }
  try {
    await work()
  } finally {
    Store.prototype.put = put
  }
  return stored
}

/** Counts the events from the first read to the last answer, and returns the stored bytes of the old value. */
async function runWithoutInvalidation(scenario: Scenario): Promise<{ events: number; old: Buffer }> {
  const [loadedKey] = await LoadedKey.pair(scenario)
  const before = loadedKey.t.world.steps
  let events = 0
  const stored = await storedDuring(async () => {
    loadedKey.begin(scenario.first)
    while (loadedKey.reads.length < 1 + 2 * READS_AT_MS.length || !loadedKey.hasEnded) await loadedKey.t.world.step()
    events = loadedKey.t.world.steps - before
    await loadedKey.t.run(SETTLE_MS)
  })
  expect(loadedKey.reads.map(({ result }) => result.value)).toEqual(loadedKey.reads.map(() => OLD))
  expect(loadedKey.calls).toBe(1)
  expect(stored).toHaveLength(1)
  return { events, old: stored[0] as Buffer }
}

/** Invalidates the key after this many events, and returns all violations. */
async function invalidateAfter(
  loadedKey: LoadedKey,
  events: number,
  scenario: Scenario,
  old: Buffer,
  nextReads: NextReads
): Promise<string[]> {
  loadedKey.begin(scenario.first)
  for (let i = 0; i < events; i++) await loadedKey.t.world.step()
  await loadedKey.invalidate(scenario)
  const stored = await storedDuring(async () => {
    if (nextReads === 'at once') for (const index of MEMBERS) loadedKey.read(index)
    await loadedKey.t.run(SETTLE_MS)
    for (const index of MEMBERS) loadedKey.read(index)
    await loadedKey.t.run(SETTLE_MS)
  })
  return [...violationsIn(loadedKey), ...stored.filter(bytes => bytes.equals(old)).map(() => 'stored')]
}

function violationsIn({ reads }: LoadedKey): string[] {
  return reads.flatMap(({ isLater, member, result: { state, value, error } }) => {
    if (state !== 'fulfilled') return [`${state} at ${member} (${error})`]
    if (value !== OLD && value !== NEW) return [`${value} at ${member}`]
    return isLater && value === OLD ? [`returned at ${member}`] : []
  })
}

async function runAtAllMoments(scenario: Scenario, phase = 0): Promise<{ moments: number; violations: string[] }> {
  const { events, old } = await runWithoutInvalidation(scenario)
  const violations: string[] = []
  const stride = Math.max(1, Math.ceil(events / MOMENTS))
  let moments = 0
  for (let i = phase % stride; i <= events; i += stride) {
    moments++
    const [first, second] = await LoadedKey.pair(scenario)
    for (const violation of await invalidateAfter(first, i, scenario, old, 'at once'))
      violations.push(`event ${i}, at once: ${violation}`)
    for (const violation of await invalidateAfter(second, i, scenario, old, 'later'))
      violations.push(`event ${i}, later: ${violation}`)
  }
  return { moments, violations }
}

afterEach(() => {
  vi.restoreAllMocks()
})

describe.each([
  ['load', 'another member', CALLER, []],
  ['load', 'the primary', PRIMARY, ['long']],
  ['getOrSet', 'another member', CALLER, ['long']],
  ['getOrSet', 'the primary', PRIMARY, ['long']]
] as const)('%s, first called by %s', (kind, _, first, tags) => {
  it.each(['delete', 'set', 'clear'] as const)(
    '%s at any moment of the load leaves no old value behind',
    { tags: [...tags] },
    async invalidation => {
      let moments = 0
      let phase = 0
      for (const [by, backups] of [
        [PRIMARY, 0],
        [OTHER, 1]
      ] as const) {
        const outcome = await runAtAllMoments({ kind, first, invalidation, by, backups }, phase++)
        moments += outcome.moments
        expect(outcome.violations, `called by member ${by}, ${backups} backups`).toEqual([])
      }
      // Fewer moments would prove nothing.
      expect(moments).toBeGreaterThan(10)
    }
  )
})

describe('the check', () => {
  const scenario = { kind: 'getOrSet', first: CALLER, by: OTHER, backups: 0 } as const

  it('finds a load that is stored although its key was deleted', { tags: ['long'] }, async () => {
    vi.spyOn(SingleFlight.prototype, 'fence').mockImplementation(() => {})
    const { violations } = await runAtAllMoments({ ...scenario, invalidation: 'delete' })
    expect(violations.some(each => each.includes('returned'))).toBe(true)
  })

  it('finds a load that is stored although its cache was cleared', { tags: ['long'] }, async () => {
    vi.spyOn(Store.prototype, 'addRangeTombstone').mockImplementation(() => {})
    const { violations } = await runAtAllMoments({ ...scenario, invalidation: 'clear' })
    expect(violations.some(each => each.includes('stored'))).toBe(true)
  })
})
