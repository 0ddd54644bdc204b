import { expect, it, onTestFinished, vi } from 'vitest'
import { createMesh, type Key, MeshError } from '../../../lib/index.ts'
import { type Call, Refused } from '../../../lib/integrations/cli/call.ts'
import * as connect from '../../../lib/integrations/cli/connect.ts'
import { clear, get, keys } from '../../../lib/integrations/cli/entries.ts'
import * as reports from '../../../lib/integrations/cli/reports.ts'

it('keys waits for its reader before each line', async () => {
  const mesh = await createMesh({ name: 'cli-keys', listen: false })
  onTestFinished(async () => void (await mesh.leave()))
  const cache = mesh.cache('products', { ttl: '1h' })
  for (const key of ['lamp', 'desk', 'tea']) await cache.set(key, 1)
  vi.spyOn(connect, 'withMesh').mockImplementation((_, work) => work(mesh))
  vi.spyOn(reports, 'cacheOf').mockResolvedValue(cache)
  const show = vi.fn()
  const waitForDrain = async () => show.mock.calls.length < 2
  await keys({ options: {}, timeoutMs: 60_000, env: {}, show, waitForDrain } satisfies Call, 'products')
  expect(show).toHaveBeenCalledTimes(2)
})

it('clear takes the first parts of a list key as its prefix', async () => {
  await using mesh = await createMesh({ name: 'cli-clear', listen: false })
  const cache = mesh.cache<number, Key>('products', { ttl: '1h' })
  const all = [['user', 42], ['team', 42], 'user']
  for (const key of all) await cache.set(key, 1)
  vi.spyOn(connect, 'withMesh').mockImplementation((_, work) => work(mesh))
  vi.spyOn(reports, 'cacheOf').mockResolvedValue(cache)
  const options = { prefix: '["user"]' }
  await clear({ options, timeoutMs: 60_000, env: {}, show: vi.fn(), waitForDrain: async () => true }, 'products')
  expect(await cache.hasMany(all)).toEqual([false, true, true])
})

it('get does not blame the command line for a value that it cannot decode', async () => {
  await using mesh = await createMesh({ name: 'cli-get', listen: false })
  const cache = mesh.cache<unknown, Key>('products', { ttl: '1h' })
  const getEntry = () => Promise.reject(new MeshError('ERR_MESH_VALUE', 'it was written with a codec'))
  vi.spyOn(connect, 'withMesh').mockImplementation((_, work) => work(mesh))
  vi.spyOn(reports, 'cacheOf').mockResolvedValue({ ...cache, getEntry })
  const call = { options: {}, timeoutMs: 60_000, env: {}, show: vi.fn(), waitForDrain: async () => true }
  await expect(get(call, 'products', 'lamp')).rejects.toThrow(Refused)
})
