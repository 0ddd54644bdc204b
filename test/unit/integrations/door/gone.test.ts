import { once } from 'node:events'
import { connect } from 'node:net'
import { expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../../lib/index.ts'
import { memcachedDoor } from '../../../../lib/integrations/memcached.ts'

it('refuses new clients while the commands of many gone ones wait, and runs all of those', async () => {
  const mesh = await createMesh({ name: 'gone', listen: false, log: false })
  const door = await memcachedDoor(mesh, { port: 0, insecure: true })
  onTestFinished(async () => {
    await door.close()
    await mesh.leave()
  })
  const cache = mesh.cache('memcached')
  const gate = new EventTarget()
  const opened = once(gate, 'open').then(() => [])
  vi.spyOn(cache, 'getMany').mockReturnValue(opened)
  const isServed = (key: number): Promise<boolean> =>
    new Promise(resolve => {
      const socket = connect(Number(door.address.split(':')[1]), '127.0.0.1').on('error', () => {})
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
