/**
 * Deploys and scale-downs of members whose stores take long to send (replication.md P5). A low `transferRate` stands for
 * gigabytes: each member holds what it can send in about a minute.
 *
 * @module-tag long
 */
import { readFileSync } from 'node:fs'
import { describe, expect, it } from 'vitest'
import type { Duration } from '../../../lib/index.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { mesh, times } from '../../support/scenario.ts'

const GUIDE = readFileSync(new URL('../../../lib/docs/operations/kubernetes.md', import.meta.url), 'utf8')
const timeoutIn = (pattern: RegExp) => pattern.exec(GUIDE)?.[1] as Duration
const LEAVE = timeoutIn(/leave\(\{ timeout: '(\d+s)'/)
const READY = timeoutIn(/warm: 0.9, timeout: '(\d+s)'/)

const OLD = [0, 1, 2, 3]
const ROWS = times(4_000, i => `row-${i}`)
const SESSIONS = times(300, i => `session-${i}`)
const ROW = new Uint8Array(4_000)

/** Four members run, and four more have not started. The sessions are the newest records of each log. */
async function largeMesh(seed: number, rows: { backups?: number } = {}, memory = '32mb'): Promise<Cluster> {
  const t = cluster(2 * OLD.length, {
    seed,
    newIds: true,
    options: { transferRate: '128kb', memory: memory as '32mb' },
    start: member => {
      member.cache('rows', { ttl: '1d', near: false, loadMany: ids => ids.map(() => ROW), ...rows })
      member.cache('sessions', { ttl: '1d', near: false })
    }
  })
  for (const index of OLD) t.crash(OLD.length + index)
  await t.run('5s')
  // A cache counts as full only once it has to load evicted rows again.
  for (const from of times(80, i => (100 * i) % ROWS.length)) {
    const keys = ROWS.slice(from, from + 100)
    await t.until(mesh(t, 0).cache('rows').getMany(keys))
    await t.run(250)
  }
  await t.until(
    mesh(t, 0)
      .cache('sessions')
      .setMany(SESSIONS.map(id => [id, 'Ann']))
  )
  await t.run('40s')
  return t
}

async function stop(t: Cluster, index: number, timeout: Duration): Promise<void> {
  await mesh(t, index).leave({ timeout })
  t.crash(index)
}

async function halve(t: Cluster, timeout: Duration): Promise<void> {
  await t.until(Promise.all([2, 3].map(index => stop(t, index, timeout))), '10m')
}

async function lostSessions(t: Cluster, index: number): Promise<number> {
  await t.run('3m')
  const users = await t.until(mesh(t, index).cache('sessions').getMany(SESSIONS))
  return users.filter(user => user === undefined).length
}

describe('with the timeouts of the Kubernetes guide', () => {
  it('two of four members stop at once, and no session is lost', async () => {
    const t = await largeMesh(16_701)
    await halve(t, LEAVE)
    expect(await lostSessions(t, 0)).toBe(0)
  })

  it('a rolling deploy loses no session and no row', async () => {
    const t = await largeMesh(16_702)
    const stops: Promise<void>[] = []
    for (const index of OLD) {
      t.restart(OLD.length + index)
      await t.run('2s')
      await t.until(mesh(t, OLD.length + index).ready({ warm: 0.9, timeout: READY }), '10m')
      stops.push(stop(t, index, LEAVE))
    }
    await t.until(Promise.all(stops), '10m')
    expect(await lostSessions(t, OLD.length)).toBe(0)
    expect(await t.until(mesh(t, OLD.length).cache('rows').size())).toBe(ROWS.length)
  })
})

describe('the estimate of the time to leave', () => {
  it.each([
    ['is enough for one member', 1, true],
    ['is not ten times too high', 0.1, false]
  ])('%s', async (_, share, isEnough) => {
    const t = await largeMesh(16_703)
    const timeout = Math.round(share * mesh(t, 0).stats().leaveEstimateMs)
    const { remaining } = await t.until(mesh(t, 0).leave({ timeout }), '10m')
    expect(remaining.records === 0).toBe(isEnough)
  })

  it('is enough for two at once if it is doubled', async () => {
    const t = await largeMesh(16_704)
    await halve(t, 2 * mesh(t, 2).stats().leaveEstimateMs)
    expect(await lostSessions(t, 0)).toBe(0)
  })
})

describe('if two of four members have only 5 s to leave', () => {
  it('sessions are lost behind rows that have backups', async () => {
    const t = await largeMesh(16_705)
    await halve(t, '5s')
    expect(await lostSessions(t, 0)).toBeGreaterThan(0)
  })

  it('sessions move before rows with backups: 0', async () => {
    const t = await largeMesh(16_705, { backups: 0 })
    await halve(t, '5s')
    expect(await lostSessions(t, 0)).toBe(0)
  })

  it('sessions move before the rows of a full cache', async () => {
    const t = await largeMesh(16_705, {}, '3mb')
    expect(mesh(t, 2).stats().valuesWithoutBackup).toBeGreaterThan(SESSIONS.length)
    await halve(t, '5s')
    expect(await lostSessions(t, 0)).toBe(0)
  })
})
