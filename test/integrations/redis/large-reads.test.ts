import { setImmediate as nextTurn } from 'node:timers/promises'
import { expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { valuesOf } from '../../../lib/integrations/redis/keys.ts'
import { largeReads } from '../../../lib/integrations/redis/large-reads.ts'
import { SERVER_CACHE, type StoredKey } from '../../../lib/integrations/redis/session.ts'

const MB = 1024 ** 2

function stopTimers(): void {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
}

it('few large reads of several keys run at a time, and refused ones block no others', { tags: ['long'] }, async () => {
  const mesh = await createMesh({ name: 'large-reads', listen: false, log: false })
  onTestFinished(async () => void (await mesh.leave()))
  const cache = mesh.cache<unknown, StoredKey>('redis', SERVER_CACHE)
  await cache.set('k', Buffer.alloc(600_000))
  stopTimers()
  const getMany = cache.getMany.bind(cache)
  let running = 0
  let most = 0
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

it('reads pass a slow one, and wait for 5 s at most if all are slow', async () => {
  stopTimers()
  const inLine = (values: unknown) => largeReads.run(async bytes => (bytes > 128 * MB ? values : undefined), 256 * MB)
  const slow = new Promise(resolve => setTimeout(resolve, 60_000))
  const slowReads = [inLine(slow)]
  await Promise.all(Array.from({ length: 8 }, () => inLine('values')))
  slowReads.push(inLine(slow), inLine(slow), inLine(slow))
  const refused = inLine('values').catch(({ message }) => message)
  await nextTurn()
  await vi.advanceTimersByTimeAsync(5_000)
  expect(await refused).toContain('TRYAGAIN')
  vi.runAllTimers()
  await Promise.all([...slowReads, inLine('values')])
})
