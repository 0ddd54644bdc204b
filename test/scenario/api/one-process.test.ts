/**
 * A small mesh works like a large one: a write waits for no more backups than there are. A backup that is only suspected
 * or cannot be reached still counts, so the write waits for it.
 */
import { describe, expect, it } from 'vitest'
import { cluster } from '../../../lib/testing.ts'
import { keysHeldBy } from '../../support/copied.ts'
import { errorOf, mesh, products, times, withProducts } from '../../support/scenario.ts'

const SOON_MS = 100

describe('a mesh of one', () => {
  it.each([1, 'quorum', 'all'] as const)('acknowledges a write with backupAcks: %s at once', async backupAcks => {
    const t = await withProducts(1, 8800)
    const beganMs = t.now
    await t.until(products(t, 0).set('k', 1, { backupAcks }))
    await t.until(mesh(t, 0).counter('hits', { ttl: '1h', backupAcks }).add('k'))
    expect(t.now - beganMs).toBeLessThan(SOON_MS)
  })

  it('acknowledges writes at once as soon as it is ready', async () => {
    const t = cluster(1, { seed: 8803, start: member => void member.cache<number>('products', { ttl: '1h' }) })
    await t.until(mesh(t, 0).ready())
    const beganMs = t.now
    await t.until(products(t, 0).set('k', 1, { backupAcks: 1 }))
    expect(t.now - beganMs).toBeLessThan(SOON_MS)
  })

  it('resolves waitForBackups() at once, and says that no backup has the records', async () => {
    const t = await withProducts(1, 8801)
    await t.until(products(t, 0).set('k', 1))
    const beganMs = t.now
    expect(await t.until(products(t, 0).waitForBackups())).toEqual({ acked: 0 })
    expect(t.now - beganMs).toBeLessThan(SOON_MS)
  })

  it('leaves without reporting remaining records, because no member could take them', async () => {
    const t = await withProducts(1, 8802)
    await t.until(products(t, 0).setMany(times(50, i => [`key-${i}`, i])))
    const left = await t.until(mesh(t, 0).leave())
    expect(left).toMatchObject({ records: 0, remaining: { partitions: 0, records: 0 } })
  })
})

describe('a write that wants more backups than there are', () => {
  it('resolves when all existing backups have it', async () => {
    const t = await withProducts(2, 8810, { backups: 3 })
    const keys = times(20, i => `key-${i}`)
    await t.until(products(t, 0).setMany(keys.map((key, i) => [key, i, { backupAcks: 3 }])))
    t.crash(1)
    expect(await t.until(products(t, 0).getMany(keys))).toEqual(times(20, i => i))
  })

  it('resolves without a backup when the only other member is dead', async () => {
    const t = await withProducts(2, 8811)
    t.crash(1)
    await t.run('8s')
    await t.until(products(t, 0).set('k', 1, { backupAcks: 1 }))
    expect(await t.until(products(t, 0).get('k'))).toBe(1)
  })
})

it('a write with backupAcks waits for a suspected backup', async () => {
  const t = await withProducts(2, 8820)
  const [key] = keysHeldBy(t, 1, 0, 1) as [string]
  let suspicions = 0
  mesh(t, 0).on('suspect', () => suspicions++)
  t.pause(1)
  while (suspicions === 0) await t.run('10ms')
  const error = await errorOf(t, products(t, 0).set(key, 1, { backupAcks: 1, timeout: '300ms' }))
  expect(error).toMatchObject({ code: 'ERR_MESH_BACKUPS', acked: 0, wanted: 1, missing: ['member-1'] })
  expect(mesh(t, 0).members).toHaveLength(2)
})
