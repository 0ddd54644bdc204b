/** A process without a quorum bypasses the cache: its reads call their loader, and store nothing. */
import { describe, expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { expressStore } from '../../../lib/integrations/rate-limit.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { runUntil } from '../../support/moves.ts'
import { errorOf, formed, keyOf, mesh, products, times, withProducts } from '../../support/scenario.ts'

const KEYS = times(30, i => `key-${i}`)
const LOAD_MS = 20
const CONCURRENCY = 4

class Database {
  row = 'old'
  loads = 0
  running = 0
  mostRunning = 0
  isDown = false
  readonly batches: (readonly string[])[] = []
  t: Cluster | undefined

  readonly load = async (): Promise<string> => {
    this.loads++
    this.mostRunning = Math.max(this.mostRunning, ++this.running)
    await this.t?.sleep(LOAD_MS)
    this.running--
    if (this.isDown) throw new Error('the database is down')
    return this.row
  }

  readonly loadMany = async (keys: readonly string[]): Promise<string[]> => {
    this.batches.push(keys)
    return keys.map(() => this.row)
  }
}

function declare(member: Mesh, db: Database) {
  return {
    rows: member.cache('rows', { ttl: '1h', load: db.load, loadConcurrency: CONCURRENCY }),
    batched: member.cache('batched', { ttl: '1h', loadMany: db.loadMany }),
    plain: member.cache<string>('plain', { ttl: '1h' }),
    cached: member.cached('cached', (_: string) => db.load(), { ttl: '1h' })
  }
}

/** Member 0 has read all keys, so it has old values as a primary, as a backup and as near copies. */
async function cutOff(quorum: Partial<ClusterOptions>) {
  const db = new Database()
  const t = await formed(3, { seed: 15_160, start: member => declare(member, db), ...quorum })
  db.t = t
  const caches = declare(mesh(t, 0), db)
  const readAll = () => [caches.rows.getMany(KEYS), ...KEYS.map(key => caches.cached(key))]
  await t.until(Promise.all([...readAll(), caches.plain.setMany(KEYS.map(key => [key, 'old']))]))
  await t.until(Promise.all(readAll()))
  t.cut([0], [1, 2], 'refuse')
  while (mesh(t, 0).hasQuorum) await t.world.step()
  Object.assign(db, { row: 'new', loads: 0, mostRunning: 0 })
  return { t, db, ...caches }
}

describe.each([
  ['a witness', { witness: true }],
  ['minMembers', { options: { minMembers: 2 } }]
])('without the quorum of %s', (_, quorum) => {
  it('every kind of read gets its value from the loader', async () => {
    const { t, db, rows, plain, cached } = await cutOff(quorum)
    const reads = [
      ...KEYS.map(key => rows.get(key)),
      ...KEYS.map(key => rows.getEntry(key).then(entry => entry?.value)),
      ...KEYS.map(key => plain.getOrSet(key, db.load)),
      ...KEYS.map(key => cached(key)),
      rows.getMany(KEYS),
      plain.getOrSetMany(KEYS, db.loadMany)
    ]
    expect(new Set((await t.until(Promise.all(reads))).flat())).toEqual(new Set(['new']))
  })

  it('callers share a load in flight, without any wait for the mesh, and nothing is kept', async () => {
    const { t, db, rows } = await cutOff(quorum)
    const { records } = mesh(t, 0).stats()
    await t.until(Promise.all(times(10, () => rows.get('unread'))), LOAD_MS + 1)
    db.row = 'newer'
    expect([db.loads, await t.until(rows.get('unread'))]).toEqual([1, 'newer'])
    expect(mesh(t, 0).stats().records).toBe(records)
  })

  it('loads keep their limit, and their batches', async () => {
    const { t, db, rows, batched } = await cutOff(quorum)
    // While other members are still in its view, it takes only its share of the limit.
    await runUntil(t, () => mesh(t, 0).members.length === 1)
    await t.until(Promise.all([...KEYS.map(key => rows.get(key)), batched.getMany(KEYS)]))
    expect([db.mostRunning, db.batches]).toEqual([CONCURRENCY, [KEYS]])
  })

  it('a failed load fails its read', async () => {
    const { t, db, rows } = await cutOff(quorum)
    db.isDown = true
    expect(await errorOf(t, rows.get('key-0'))).toMatchObject({ code: 'ERR_MESH_LOAD' })
  })

  it('a rate limit counts in this process', async () => {
    const { t } = await cutOff(quorum)
    const limit = expressStore(mesh(t, 0), 'api')
    await t.until(limit.increment('ada'))
    expect(await t.until(limit.increment('ada'))).toMatchObject({ totalHits: 2 })
  })

  it('a write, and a read without a loader, fail at once', async () => {
    const { t, plain } = await cutOff(quorum)
    const beganMs = t.now
    for (const call of [() => plain.set('key-0', 'new'), () => plain.get('key-0')])
      expect(await errorOf(t, call())).toMatchObject({ code: 'ERR_MESH_NO_QUORUM' })
    expect(t.now).toBe(beganMs)
  })
})

it('a near copy does not outlast the quorum, although its primary is on the same side and its lease is running', {
  tags: ['long']
}, async () => {
  const db = new Database()
  const t = await formed(5, { seed: 15_161, witness: true, start: member => declare(member, db) })
  const readers = [0, 1].map(index => {
    const member = mesh(t, index)
    return { member, rows: declare(member, db).rows, key: keyOf(t, 1 - index, { cache: 'rows' }) }
  })
  const readAll = () => Promise.all(readers.map(({ rows, key }) => rows.get(key)))
  await t.until(readAll())
  t.cut([0, 1], [2, 3, 4])
  // The first to lose the quorum still has its copy. The second is notified by the first.
  const first = () => readers.find(({ member }) => !member.hasQuorum)
  for (; first() === undefined; await t.world.step()) void readAll()
  const { rows, key } = first() as (typeof readers)[number]
  db.row = 'new'
  expect(rows.stats().reads.near).toBeGreaterThan(0)
  expect(await t.until(rows.get(key))).toBe('new')
})

it.each([
  ['a clear', (t: Cluster) => products(t, 0).clear()],
  ['an invalidated tag', (t: Cluster) => products(t, 0).invalidateTag('all')]
])('a load that began without a quorum is not shared after %s', async (_, invalidate) => {
  let row = 'old'
  const load = async (): Promise<string> => {
    const read = row
    await t.sleep('5s')
    return read
  }
  const t = await withProducts(3, 16_715, { load, tags: () => ['all'] }, { options: { minMembers: 2 } })
  const loseQuorum = async (): Promise<void> => {
    t.cut([0], [1, 2], 'refuse')
    await runUntil(t, () => !mesh(t, 0).hasQuorum)
  }
  await loseQuorum()
  const earlier = products(t, 0).get('lamp')
  t.heal()
  await runUntil(t, () => mesh(t, 0).hasQuorum)
  row = 'new'
  await t.until(invalidate(t))
  await loseQuorum()
  expect(await t.until(Promise.all([earlier, products(t, 0).get('lamp')]))).toEqual(['old', 'new'])
})
