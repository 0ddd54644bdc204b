/**
 * A primary writes and pauses in the same moment: a suspended machine, a long garbage collection, a debugger. The
 * others declare it dead, and go on with its keys. When it wakes, its late writes meet newer records. They must replace
 * none of them, and each late write counts once or not at all (replication.md P1).
 */
import { expect, it } from 'vitest'
import type { Mesh } from '../../../lib/api/mesh.ts'
import { counterNamespaceOf } from '../../../lib/cluster/topology/cache-definition.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { formed, mesh, times, type Watched, watch } from '../../support/scenario.ts'

type BackupAcks = number | 'all'
type LateChange = (t: Cluster, key: string, backupAcks: BackupAcks) => Promise<unknown>

const SLEEPER = 0
const NAMES = times(6, i => `u${i}`)

const lists = (t: Cluster, by: number) => mesh(t, by).cache<string[]>('products')
const counter = (t: Cluster, by: number, backupAcks: BackupAcks) =>
  mesh(t, by).counter('hits', { ttl: '1h', backups: 2, backupAcks })
const append = (t: Cluster, by: number, key: string, name: string, backupAcks: BackupAcks) =>
  lists(t, by).update(key, now => [...(now ?? []), name], { backupAcks })

const LATE_CHANGES: Readonly<Record<string, LateChange>> = {
  set: (t, key, backupAcks) => lists(t, SLEEPER).set(key, ['late'], { backupAcks }),
  delete: (t, key) => lists(t, SLEEPER).delete(key),
  update: (t, key, backupAcks) => append(t, SLEEPER, key, 'late', backupAcks),
  compareAndSet: async (t, key, backupAcks) => {
    const found = await lists(t, SLEEPER).getEntry(key)
    return lists(t, SLEEPER).compareAndSet(key, found?.version ?? null, ['old', 'late'], { backupAcks })
  }
}
const KINDS = Object.keys(LATE_CHANGES)

/** Each `add` has a digit of its own in the sum. So the digit tells how often it was made. */
const digitOf = (i: number): number => 10 ** i

function countKeyOf(t: Cluster, primary: number): string {
  const { topology } = t.partsOf(primary)
  const isOwn = (key: string) => topology.primaryOfKey(counterNamespaceOf('hits'), `s${key}`) === topology.self
  return times(100, i => `c${i}`).find(isOwn) as string
}

const isMade = ({ state, value }: Watched<unknown>) => state === 'fulfilled' && value !== false

/** After 4 s, the late write has a second left. After 6 s, its caller has given up. */
const CASES = [3, 4, 5].flatMap(size =>
  ([0, 1, 2, 'all'] as const).flatMap(backupAcks => [
    { size, backupAcks, asleepS: size === 4 ? 6 : 4, isCopied: false },
    { size, backupAcks, asleepS: 4, isCopied: true }
  ])
)

it.each(CASES)(
  'a late write replaces nothing: $size members, backupAcks $backupAcks, $asleepS s, a backup has it: $isCopied',
  { tags: ['long'] },
  async ({ size, backupAcks, asleepS, isCopied }) => {
    const start = (member: Mesh): void => {
      member.cache<string[]>('products', { ttl: '1h', backups: 2 })
      member.counter('hits', { ttl: '1h', backups: 2, backupAcks })
    }
    const t = await formed(size, { seed: 8300 + size, start })
    const others = times(size - 1, i => i + 1)
    const keys = keysHeldBy(t, 2 * KINDS.length, SLEEPER)
    const appended = keys.slice(0, KINDS.length)
    const deleted = keys.slice(KINDS.length)
    const count = countKeyOf(t, SLEEPER)
    await t.until(lists(t, 1).setMany(keys.map(key => [key, ['old'], { backupAcks: 'all' }] as const)))

    // The answers of the backups are lost, so the sleeper sends its writes again.
    if (isCopied) t.cutOneWay(others, [SLEEPER])
    const late = keys.map((key, i) =>
      watch(t, (LATE_CHANGES[KINDS[i % KINDS.length] as string] as LateChange)(t, key, backupAcks))
    )
    const lateAdd = watch(t, counter(t, SLEEPER, backupAcks).add(count, digitOf(0)))
    if (isCopied) await t.run('5ms')
    t.pause(SLEEPER)
    await t.run(asleepS * 1_000)
    for (const [i, name] of NAMES.entries()) {
      const by = others[i % others.length] as number
      await t.until(Promise.all(appended.map(key => append(t, by, key, name, 1))))
      await t.until(counter(t, by, backupAcks).add(count, digitOf(i + 1)))
    }
    await t.until(Promise.all(deleted.map(key => lists(t, 1).delete(key))))
    t.heal()
    t.resume(SLEEPER)
    await t.run('10s')

    for (const by of [SLEEPER, ...others]) {
      const found = await t.until(lists(t, by).getMany(keys))
      for (const [i, kind] of KINDS.entries()) {
        const list = found[i] ?? []
        const description = `${kind} was ${late[i]?.state}, and member ${by} reads ${list}`
        expect(
          list.filter(name => NAMES.includes(name)),
          description
        ).toEqual(NAMES)
        expect(new Set(list).size, description).toBe(list.length)
        const mustStay = (kind === 'update' || kind === 'compareAndSet') && backupAcks !== 0
        if (mustStay && isMade(late[i] as Watched<unknown>)) expect(list, description).toContain('late')
        expect(found[i + KINDS.length] ?? [], `${kind} before a delete, read by ${by}`).not.toContain('old')
      }
      const sum = String(await t.until(counter(t, by, backupAcks).get(count))).padStart(NAMES.length + 1, '0')
      const mustCount = backupAcks !== 0 && isMade(lateAdd)
      expect(sum, `the add was ${lateAdd.state}`).toMatch(mustCount ? /^1{7}$/ : /^1{6}[01]$/)
    }
  }
)
