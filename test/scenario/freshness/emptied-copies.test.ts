/**
 * A delete empties the near copies of its key and keeps their holders, so the next load fills them without a request.
 * `read-leases.test.ts` shows that no copy is stale after a change.
 */
import { describe, expect, it } from 'vitest'
import type { CacheOptions } from '../../../lib/api/cache-options.ts'
import { READ_LEASE_MS_MAX } from '../../../lib/cache/near-cache/read-lease-manager.ts'
import type { Cluster, ClusterOptions } from '../../../lib/testing.ts'
import { entryOf, hold, sourceOf } from '../../support/near.ts'
import { keyOf, keysOf, mesh, products, times, watch, weighing, withProducts } from '../../support/scenario.ts'
import { assumeWorkingLoaders } from '../../support/working-loaders.ts'

const PRIMARY = 0
const WRITER = 1
const READER = 2
const LOAD_MS = 50
const READER_WITHOUT_KEYS = { options: weighing([1, 1, 0]) }

/** Starts three members. The loader returns 'row 1', 'row 2' and so on. */
async function startMesh(
  seed: number,
  o: Partial<ClusterOptions> = {},
  cache: Partial<CacheOptions<unknown, string>> = {}
) {
  assumeWorkingLoaders()
  let loads = 0
  const load = async (): Promise<string> => {
    const row = `row ${++loads}`
    await t.sleep(LOAD_MS)
    return row
  }
  const t: Cluster = await withProducts(3, seed, { backups: 0, load, ...cache }, o)
  return { t, key: keyOf(t, PRIMARY), writer: products(t, WRITER), reader: products(t, READER) }
}

/** The reader has had a copy of `key`, and the writer has deleted it. */
async function withEmptyCopy(...terms: Parameters<typeof startMesh>) {
  const started = await startMesh(...terms)
  const { t, key, writer } = started
  await t.until(writer.set(key, 'v1'))
  await hold(t, READER, key)
  await t.until(writer.delete(key))
  return started
}

describe('an empty copy', () => {
  it('answers no read', async () => {
    const { t, key, reader } = await withEmptyCopy(12_100)
    expect(mesh(t, READER).stats().nearEntries).toBe(1)
    expect([reader.peek(key), await t.until(reader.has(key))]).toEqual([undefined, false])
    expect(await t.until(reader.getMany([key]))).toEqual(['row 1'])
  })

  it('is filled by the load of another member, delete after delete', async () => {
    const { t, key, writer } = await withEmptyCopy(12_101)
    for (const row of times(20, i => `row ${i + 1}`)) {
      await t.until(writer.get(key))
      await t.run(10)
      expect(await entryOf(t, READER, key)).toMatchObject({ value: row, from: 'near' })
      await t.until(writer.delete(key))
    }
  })

  it('is filled after a soft delete too', async () => {
    const { t, key, writer, reader } = await startMesh(12_102, {}, { staleIfError: '1m' })
    await hold(t, READER, key)
    await t.until(writer.invalidate(key, { soft: true }))
    expect(reader.peek(key)).toBeUndefined()
    await t.until(writer.get(key))
    await t.run(10)
    expect(reader.peek(key)).toBe('row 2')
  })

  it('is filled by a load that its own member runs', async () => {
    const { t, key, reader } = await withEmptyCopy(12_103)
    await t.until(reader.getOrSet(key, () => 'own row'))
    await t.run(10)
    expect(reader.peek(key)).toBe('own row')
  })

  it('outlasts further deletes, also those of its own member, and they cost no message', async () => {
    const { t, key, writer, reader } = await withEmptyCopy(12_104)
    for (const cache of [writer, reader, writer]) await t.until(cache.delete(key))
    expect(mesh(t, PRIMARY).stats().invalidationsSentTotal).toBe(1)
    await t.until(writer.get(key))
    await t.run(10)
    expect(reader.peek(key)).toBe('row 1')
  })

  it('delays no write, even if its holder is frozen', async () => {
    const { t, key, writer, reader } = await withEmptyCopy(12_105)
    t.pause(READER)
    const write = watch(t, writer.set(key, 'v2'))
    await t.run(10)
    expect(write.state).toBe('fulfilled')
    t.resume(READER)
    expect(await t.until(reader.get(key))).toBe('v2')
  })

  it.each([
    ['is too large to be sent', 10_000, 0],
    ['comes after the lease has expired', 10, READ_LEASE_MS_MAX]
  ])('gets no value that %s, and no message about later ones', async (_, length, pauseMs) => {
    const { t, key, writer } = await withEmptyCopy(12_106)
    await t.run(pauseMs)
    for (const value of ['x'.repeat(length), 'v3']) await t.until(writer.set(key, value))
    expect(mesh(t, PRIMARY).stats().invalidationsSentTotal).toBe(1)
    expect(await entryOf(t, READER, key)).toMatchObject({ value: 'v3', from: 'primary' })
  })

  it('refuses a value that is older than one that a backup has returned', async () => {
    const faults = { bytesPerSecond: 1_000_000 }
    const { t, key, writer, reader } = await withEmptyCopy(12_107, { ...READER_WITHOUT_KEYS, faults }, { backups: 1 })
    const older = 'v2'.padEnd(8_000)
    const newer = 'v3'.padEnd(8_000)
    t.cutOneWay([PRIMARY], [READER])
    await t.until(writer.set(key, older))
    watch(t, writer.set(key, newer))
    await t.run(50)
    expect(await entryOf(t, READER, key)).toMatchObject({ value: newer, from: 'backup' })
    t.heal()
    const seen = new Set<unknown>()
    for (const endMs = t.now + 1_000; !seen.has(newer) && t.now < endMs; await t.run(1)) seen.add(reader.peek(key))
    expect([seen.has(older), seen.has(newer)]).toEqual([false, true])
  })
})

describe('a copy that a load has filled', () => {
  it.each(['set', 'delete'] as const)('makes the next %s wait for its holder', async change => {
    const { t, key, writer, reader } = await withEmptyCopy(12_110, { faults: { gossipLoss: 1 } })
    await t.until(products(t, PRIMARY).get(key))
    await t.run(10)
    t.pause(READER)
    await t.until<unknown>(change === 'set' ? writer.set(key, 'v2') : writer.delete(key))
    t.resume(READER)
    // This read comes before the messages that have waited for the process.
    expect(reader.peek(key)).toBeUndefined()
  })

  it('ends with a tag of the loaded value', async () => {
    const { t, key, writer, reader } = await withEmptyCopy(12_111, {}, { tags: () => ['rows'] })
    await t.until(writer.get(key))
    await t.run(10)
    expect(reader.peek(key)).toBe('row 1')
    await t.until(writer.invalidateTag('rows'))
    expect(reader.peek(key)).toBeUndefined()
  })
})

it('a delete reaches the holders of a key that got its value while another member was primary', async () => {
  const { t, key, writer, reader } = await startMesh(12_120, READER_WITHOUT_KEYS, { backups: 1 })
  await t.until(mesh(t, PRIMARY).leave())
  await t.run('1s')
  await hold(t, READER, key)
  await t.until(writer.delete(key))
  t.restart(PRIMARY)
  await t.run('10s')
  await t.until(writer.set(key, 'v2', { backupAcks: 1 }))
  t.crash(PRIMARY)
  await t.run('5s')
  await hold(t, READER, key)
  await t.until(writer.delete(key))
  expect(reader.peek(key)).toBeUndefined()
})

describe('the result of a load', () => {
  it('is kept by all members that have waited for it', async () => {
    const { t, key, writer, reader } = await startMesh(12_130)
    await t.until(Promise.all([writer.get(key), reader.getMany([key])]))
    expect([await sourceOf(t, WRITER, key), await sourceOf(t, READER, key)]).toEqual(['near', 'near'])
  })

  it('does not count as read again, so a scan of missing keys evicts no popular value', async () => {
    const { t, reader } = await startMesh(12_132, {}, { maxBytes: '4kb', load: () => 'row' })
    const [popular, ...scanned] = keysOf(t, PRIMARY, 80) as [string, ...string[]]
    for (const _ of times(2, i => i)) await t.until(products(t, PRIMARY).get(popular))
    for (const key of scanned) await t.until(reader.get(key))
    expect(products(t, PRIMARY).peek(popular)).toBe('row')
  })

  it.each([
    ['set', 'v2'],
    ['delete', 'row 2']
  ])('is not kept if a %s has come during the load', async (change, expected) => {
    const { t, key, writer, reader } = await startMesh(12_131)
    const read = watch(t, reader.get(key))
    await t.run(LOAD_MS / 2)
    await t.until<unknown>(change === 'set' ? writer.set(key, 'v2') : writer.delete(key))
    expect(await t.until(read.promise)).toBe('row 1')
    expect(mesh(t, READER).stats().nearEntries).toBe(0)
    expect(await t.until(reader.get(key))).toBe(expected)
  })
})
