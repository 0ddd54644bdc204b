/** A `touch` also reaches a member that was cut off at that time, as any write does. */
import { expect, it } from 'vitest'
import type { Cluster } from '../../../lib/testing.ts'
import { formed, mesh, times } from '../../support/scenario.ts'

const KEYS = times(200, i => `session-${i}`)

function sessions(t: Cluster, index: number) {
  return mesh(t, index).cache<string>('sessions')
}

/** Cuts off member 0, gives all sessions another TTL in the meantime, and heals the split. */
async function touchDuringSplit(ttl: '1h' | '15s'): Promise<Cluster> {
  const start = (member: ReturnType<typeof mesh>) => void member.cache('sessions', { ttl: '1m', backups: 1 })
  const t = await formed(5, { seed: 510, start })
  await t.until(sessions(t, 0).setMany(KEYS.map(key => [key, 'here'] as const)))
  await t.run('3s')
  t.cut([0], [1, 2, 3, 4])
  await t.run('8s')
  const answers = await t.until(Promise.all(KEYS.map(key => sessions(t, 1).touch(key, ttl, { backupAcks: 1 }))))
  expect(answers.every(Boolean)).toBe(true)
  t.heal()
  await t.run('10s')
  return t
}

async function sessionCount(t: Cluster, by: number): Promise<number> {
  return (await t.until(sessions(t, by).getMany(KEYS))).filter(value => value === 'here').length
}

it('an extended session outlasts its old TTL', { tags: ['long'] }, async () => {
  const t = await touchDuringSplit('1h')
  await t.run('2m')
  expect([await sessionCount(t, 0), await sessionCount(t, 3)]).toEqual([200, 200])
})

it('a shortened session expires before its old TTL', { tags: ['long'] }, async () => {
  const t = await touchDuringSplit('15s')
  await t.run('10s')
  expect([await sessionCount(t, 0), await sessionCount(t, 3)]).toEqual([0, 0])
})
