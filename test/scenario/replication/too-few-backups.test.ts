/**
 * The errors for a write that was applied but has too few backups. A spy lets all other members reply so, whatever
 * their backups have.
 */
import { afterEach, describe, expect, it, vi } from 'vitest'
import { BackupsError, type PartialError } from '../../../lib/base/errors.ts'
import { type ChangeEnd, WriteBatcher } from '../../../lib/cache/client/write-batcher.ts'
import { CallFailed } from '../../../lib/cluster/rpc/client.ts'
import type { Cluster } from '../../../lib/testing.ts'
import { Rows } from '../../support/rows.ts'
import { errorOf, formed, keyOf, mesh, products } from '../../support/scenario.ts'

afterEach(() => void vi.restoreAllMocks())

function underReplicated(reply: ChangeEnd): ChangeEnd {
  if (reply instanceof CallFailed) return reply
  const isMade = reply.type === 'written' || reply.type === 'removed' || (reply.type === 'compared' && reply.done)
  if (!isMade) return reply
  return { type: 'underReplicated', stamp: reply.stamp, acked: 0, wanted: 1, missing: ['member-9'] }
}

/** From now on, each write at another member seems to have too few backups. */
function reportTooFewBackups(): void {
  const { send } = WriteBatcher.prototype
  vi.spyOn(WriteBatcher.prototype, 'send').mockImplementation(function (this: WriteBatcher, peer, change, ms, onEnd) {
    send.call(this, peer, change, ms, result => onEnd(underReplicated(result)))
  })
}

async function startMesh(
  seed: number,
  o: { behind?: boolean; withoutWriter?: number } = {}
): Promise<{ t: Cluster; origin: Rows }> {
  const origin = new Rows()
  const t = await formed(2, {
    seed,
    start: (member, index) => {
      const writer = index === o.withoutWriter ? undefined : origin.writer(index)
      const writeBehind = o.behind && writer !== undefined
      member.cache<unknown, string>('products', { ttl: '1h', load: origin.load(), writer, writeBehind })
      member.cache('plain', { ttl: '1h' })
    }
  })
  origin.within(t)
  return { t, origin }
}

describe('with too few backups', () => {
  it('setMany and deleteMany name the affected keys by position', async () => {
    const { t } = await startMesh(8100)
    const plain = mesh(t, 0).cache<number>('plain')
    const localKey = keyOf(t, 0, { cache: 'plain' })
    const remoteKey = keyOf(t, 1, { cache: 'plain' })
    reportTooFewBackups()
    const error = (await errorOf(t, plain.setMany([[localKey, 1], [remoteKey, 2]]))) as PartialError // biome-ignore format: short
    expect(error.code).toBe('ERR_MESH_PARTIAL')
    expect([...error.errors.keys()]).toEqual([1])
    expect(error.errors.get(1)).toBeInstanceOf(BackupsError)
    expect(error.errors.get(1)).toMatchObject({ written: true, acked: 0, wanted: 1, missing: ['member-9'] })
    expect(await t.until(plain.getMany([localKey, remoteKey]))).toEqual([1, 2])
    const deleted = (await errorOf(t, plain.deleteMany([localKey, remoteKey]))) as PartialError
    expect([...deleted.errors.keys()]).toEqual([1])
    expect(deleted.values[0]).toBe(true)
    expect(deleted.errors.get(1)?.message).toContain('delete again')
  })

  it('an update is still applied, and only once', async () => {
    const { t } = await startMesh(8101)
    const plain = mesh(t, 0).cache<number>('plain')
    const key = keyOf(t, 1, { cache: 'plain' })
    reportTooFewBackups()
    let calls = 0
    const update = plain.update(key, now => {
      calls++
      return (now ?? 0) + 1
    })
    const error = await errorOf(t, update)
    expect(error).toMatchObject({ code: 'ERR_MESH_BACKUPS', written: true, retryable: false })
    expect(calls).toBe(1)
    expect(await t.until(plain.get(key))).toBe(1)
  })

  it('a write-through value is in the origin and in the cache', async () => {
    const { t, origin } = await startMesh(8102)
    const cache = products(t, 0)
    const key = keyOf(t, 1)
    reportTooFewBackups()
    expect(await errorOf(t, cache.set(key, 1))).toMatchObject({ code: 'ERR_MESH_BACKUPS', written: true })
    expect(origin.rows.get(key)).toBe(1)
    expect(await t.until(cache.get(key, { load: false }))).toBe(1)
  })

  it.each([
    ['the primary', undefined, 1],
    ['the caller if the primary has no writer', 1, 0]
  ])('a write-behind value is written to the origin once by %s', async (_, withoutWriter, writtenBy) => {
    const { t, origin } = await startMesh(8103, {
      behind: true,
      ...(withoutWriter === undefined ? {} : { withoutWriter })
    })
    const cache = products(t, 0)
    const key = keyOf(t, 1)
    reportTooFewBackups()
    expect(await errorOf(t, cache.set(key, 1))).toMatchObject({ code: 'ERR_MESH_BACKUPS', written: true })
    await t.run('5s')
    expect(origin.stored).toMatchObject([{ key, value: 1, member: writtenBy }])
  })
})
