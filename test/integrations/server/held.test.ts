/** The memory that the requests and subscriptions of all clients take together. */
import { mkdtempSync } from 'node:fs'
import { connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, expect, it, onTestFinished, vi } from 'vitest'
import { createMesh } from '../../../lib/index.ts'
import { serveRedis } from '../../../lib/integrations/redis.ts'
import { Backlog } from '../../../lib/integrations/server/backlog.ts'

const MB = 1024 ** 2
const PATIENT = { timeout: 10_000 }
const path = join(mkdtempSync(join(tmpdir(), 'cachemesh-held-')), 'redis.sock')
const mesh = await createMesh({ name: 'held', listen: false, log: false })
const server = await serveRedis(mesh, { path })

afterAll(async () => {
  await server.close()
  await mesh.leave()
})

it('cuts off only the client that holds the most, and only beyond the limit', () => {
  const backlog = new Backlog()
  const cut: string[] = []
  const clientOf = (name: string) => ({ unreadBytes: 0, isSubscriber: false, cutOff: () => void cut.push(name) })
  const large = clientOf('large')
  const small = clientOf('small')
  backlog.setHeldBytes(large, 200 * MB)
  for (const bytes of [40 * MB, 50 * MB]) backlog.setHeldBytes(small, bytes)
  expect(cut).toEqual([])
  for (const bytes of [60 * MB, 250 * MB]) backlog.setHeldBytes(small, bytes)
  expect(cut).toEqual(['large'])
})

const NAMES = Array.from({ length: 1_000 }, (_, i) => `n${i}`).join(' ')
const LARGE = `$500000\r\n${'x'.repeat(500_000)}`

it.each([
  ['half a value', `*2\r\n$4\r\nECHO\r\n${LARGE}`, '\r\n'],
  ['half a request with many values', `*51\r\n${`$10000\r\n${'x'.repeat(10_000)}\r\n`.repeat(50)}`, '$1\r\nx\r\n'],
  ['the values of a batch', `MULTI\r\n${`ECHO ${'x'.repeat(10_000)}\r\n`.repeat(50)}`, 'EXEC\r\n'],
  ['half a request with tiny arguments', `*1001\r\n${'$1\r\nx\r\n'.repeat(1_000)}`, '$1\r\nx\r\n'],
  ['a batch', `MULTI\r\n${'PING\r\n'.repeat(1_000)}`, 'EXEC\r\n'],
  ['channels', `SUBSCRIBE ${NAMES} n1\r\n`, 'UNSUBSCRIBE other\r\nUNSUBSCRIBE\r\n'],
  ['patterns', `PSUBSCRIBE ${NAMES}\r\n`, 'PUNSUBSCRIBE\r\n'],
  ['channels of a client that goes', `SUBSCRIBE ${NAMES}\r\n`, 'QUIT\r\n']
])('counts %s until the end', async (_, beginning, end) => {
  const holds = vi.spyOn(Backlog.prototype, 'setHeldBytes')
  const socket = connect(path).resume()
  onTestFinished(() => {
    holds.mockRestore()
    socket.destroy()
  })
  socket.write(beginning)
  const [client] = await vi.waitUntil(() => holds.mock.calls.find(([, bytes]) => bytes > 100_000), PATIENT)
  socket.write(end)
  await expect.poll(() => holds.mock.calls.findLast(([other]) => other === client)?.[1], PATIENT).toBe(0)
})
