import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { once } from 'node:events'
import { connect, type Socket } from 'node:net'
import { expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { serveMemcached } from '../../../lib/integrations/memcached.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'

it('refuses new clients while the commands of many disconnected ones wait, and runs all of those', {
  tags: ['long']
}, async () => {
  const mesh = await createMesh({ name: 'gone', listen: false, log: false })
  const server = await serveMemcached(mesh, { port: 0, insecure: true })
  onTestFinished(async () => {
    await server.close()
    await mesh.leave()
  })
  const cache = mesh.cache('memcached')
  const gate = new EventTarget()
  const opened = once(gate, 'open').then(() => [])
  vi.spyOn(cache, 'getMany').mockReturnValue(opened)
  const isServed = (key: number): Promise<boolean> =>
    new Promise(resolve => {
      const socket = connect(Number(server.address.split(':')[1]), '127.0.0.1').on('error', () => {})
      socket.once('data', () => socket.resetAndDestroy()).on('close', () => resolve(socket.bytesRead > 0))
      socket.write(`version\r\nget slow\r\nset ${key} 0 0 1\r\nx\r\n`)
    })
  let served = 0
  while (served < 300 && (await isServed(served))) served++
  gate.dispatchEvent(new Event('open'))
  expect(served).toBeGreaterThanOrEqual(256)
  expect(served).toBeLessThan(300)
  await expect.poll(() => cache.size(), { timeout: 10_000 }).toBe(served)
  expect(await isServed(0)).toBe(true)
})

const password = 'a-password-for-the-tests'
// The wrong `GET` must still discard its batch.
const REDIS = [`AUTH ${password}`, 'FLUSHDB', 'MGET a b', 'MULTI', 'GET', 'SET a x', 'EXEC', 'SET last x']
const MEMCACHED = ['version', 'flush_all', 'get a b', 'set last 0 0 1', 'x']

it.each([
  ['redis', REDIS],
  ['memcached', MEMCACHED]
])('runs the writes of a disconnected client of %s, and skips its reads', async (name, lines) => {
  const mesh = await createMesh({ name: 'gone', listen: false, log: false })
  const options = { name, port: 0, insecure: true }
  const server = await (name === 'redis' ? serveRedis(mesh, { ...options, password }) : serveMemcached(mesh, options))
  onTestFinished(async () => {
    await server.close()
    await mesh.leave()
  })
  const cache = mesh.cache(name)
  const clearWhenClosed = (accepted: unknown): void => {
    const { socket } = accepted as { socket: Socket }
    vi.spyOn(cache, 'clear').mockReturnValue(new Promise(resolve => socket.on('close', () => resolve())))
  }
  subscribe('net.server.socket', clearWhenClosed)
  onTestFinished(() => void unsubscribe('net.server.socket', clearWhenClosed))
  const read = vi.spyOn(cache, 'getMany')
  const socket = connect(Number(server.address.split(':')[1]), '127.0.0.1')
  socket.once('data', () => socket.resetAndDestroy()).write(`${lines.join('\r\n')}\r\n`)
  await expect.poll(() => cache.has('last'), { timeout: 10_000 }).toBe(true)
  expect(await cache.has('a')).toBe(false)
  expect(read).not.toHaveBeenCalled()
})
