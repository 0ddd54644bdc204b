/** There are two zones, and each value has one backup. The member that joined last crashes, and no value is lost. */
import { expect, it } from 'vitest'
import { type Cluster, type ClusterOptions, cluster } from '../../../lib/testing.ts'
import { mesh, times } from '../../support/scenario.ts'

const KEYS = times(600, i => `key-${i}`)

/** The simulator reads `zone` once for each start. So each process gets the next zone of the list. */
function inZones(zones: readonly string[]): Required<ClusterOptions>['options'] {
  let next = 0
  return Object.defineProperty({}, 'zone', { enumerable: true, get: () => zones[next++] })
}

function numbers(t: Cluster, index: number) {
  return mesh(t, index).cache<number>('numbers')
}

it.each(times(10, i => 100 + i))(
  'no value is lost when the member that joined last crashes (seed %i)',
  { tags: ['long'] },
  async seed => {
    const t = cluster(3, {
      seed,
      options: inZones(['a', 'b', 'b', 'b', 'b']),
      start: member => void member.cache('numbers', { ttl: '1h', backups: 1 })
    })
    t.crash(1)
    t.crash(2)
    await t.run('10s')
    await t.until(Promise.all(KEYS.map((key, i) => numbers(t, 0).set(key, i))))
    t.restart(1)
    await t.run('10s')
    t.restart(2)
    await t.run('10s')
    expect(times(3, i => mesh(t, i).stats().partitionsWithoutBackup)).toEqual([0, 0, 0])
    t.crash(2)
    await t.run('10s')
    const values = await t.until(Promise.all(KEYS.map(key => numbers(t, 1).get(key))))
    expect(KEYS.filter((_, i) => values[i] !== i)).toEqual([])
  }
)
