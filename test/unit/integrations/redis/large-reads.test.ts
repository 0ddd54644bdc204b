import { performance } from 'node:perf_hooks'
import { expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../../lib/index.ts'
import { valuesOf } from '../../../../lib/integrations/redis/keys.ts'
import { largeReads } from '../../../../lib/integrations/redis/large-reads.ts'
import { DOOR_CACHE, type StoredKey } from '../../../../lib/integrations/redis/session.ts'

const MB = 1024 ** 2

it('few large reads of several keys run at a time, and refused ones block no others', async () => {
  const mesh = await createMesh({ name: 'large-reads', listen: false, log: false })
  onTestFinished(async () => void (await mesh.leave()))
  const cache = mesh.cache<unknown, StoredKey>('redis', DOOR_CACHE)
  await cache.set('k', Buffer.alloc(600_000))
  vi.spyOn(performance, 'now').mockReturnValue(performance.now())
  onTestFinished(() => void vi.restoreAllMocks())
  const getMany = cache.getMany.bind(cache)
  let [running, most] = [0, 0]
  vi.spyOn(cache, 'getMany').mockImplementation((keys, options) => {
    if (Number(options?.maxBytes) < 15 * MB) return getMany(keys, options)
    most = Math.max(most, ++running)
    return getMany(keys, options).finally(() => running--)
  })
  const counts = Array.from({ length: 30 }, (_, i) => (i % 3 === 0 ? 30 : 15))
  const replies = await Promise.allSettled(counts.map(count => valuesOf(cache, Array(count).fill(Buffer.from('k')))))
  expect(replies.map(({ status }) => status === 'rejected')).toEqual(counts.map(count => count === 30))
  expect(most).toBeLessThanOrEqual(12)
})

it('a hundred reads of a little over 1 MB run once', async () => {
  const read = vi.fn(async (bytesMax: number) => (bytesMax > MB ? 'values' : undefined))
  await Promise.all(Array.from({ length: 100 }, () => largeReads.run(read, 15 * MB)))
  expect(read).toHaveBeenCalledTimes(100)
})

it('refuses a read that has waited for 5 s', async () => {
  let nowMs = 0
  vi.spyOn(performance, 'now').mockImplementation(() => nowMs)
  const slowRead = async (bytesMax: number) => {
    if (bytesMax < 32 * MB) return undefined
    nowMs += 1_000
    return 'values'
  }
  const replies = await Promise.all(
    Array.from({ length: 12 }, () => largeReads.run(slowRead, 32 * MB).catch(({ message }) => message))
  )
  expect(replies).toEqual([...Array(10).fill('values'), ...Array(2).fill(expect.stringContaining('TRYAGAIN'))])
})
