/**
 * The buttons of the demo, while processes of the shop refuse or do not answer. The module of the split replaces a method
 * of all sockets, so this file has a process of its own.
 */
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Mesh } from 'cachemesh'
import { expect, it, onTestFinished } from 'vitest'
import { Scenario } from '../../../demo/scenario.ts'
import { Shop, type Shops } from '../../../demo/shops.ts'

const PIDS = [1, 2, 3]

it('"Heal it" heals the network, also if a process does not answer before', async () => {
  const cutOff = new Set<number>()
  const running = PIDS.map(pid => ({
    pid,
    process: { send: (ports: readonly number[]) => (ports.length > 0 && pid === 3 ? cutOff.add(pid) : cutOff.clear()) },
    persist: () => Promise.reject(new Error(`process ${pid} did not answer`))
  }))
  const mesh = {
    cache: () => ({}),
    get members() {
      return PIDS.filter(pid => !cutOff.has(pid)).map(pid => ({
        pid,
        status: 'alive',
        addresses: [`127.0.0.1:${pid}`]
      }))
    }
  }
  const visitors = { watch: () => () => 'no visits' }
  const { actions } = new Scenario(mesh as unknown as Mesh, { running } as unknown as Shops, visitors as never, '')
  const lines: string[] = []
  const press = (label: string) => actions[label]?.(line => lines.push(line))

  expect(await press('Split the network')).toMatch(/each side went on alone/)
  expect(cutOff.size).toBe(1)
  expect(await press('Heal it')).toMatch(/^The network is whole, and .* all processes were one mesh again\.$/)
  expect(cutOff.size).toBe(0)
  expect(lines.at(-1)).toBe('No price was changed before: process 1 did not answer')
})

it('a button waits until the one before has completed, also if that one fails', async () => {
  const steps: string[] = []
  const shopOf = (pid: number) => ({
    pid,
    persist: async () => {
      steps.push('ask')
      throw new Error(`process ${pid} did not answer`)
    }
  })
  const shops = {
    running: [shopOf(1), shopOf(2)],
    shuffled: () => shops.running,
    add: async () => {
      steps.push('add')
      return { pid: 3 }
    }
  }
  const mesh = {
    cache: () => ({}),
    members: [{ pid: 3, id: 'three' }],
    allMemberStats: async () => [{ member: 'three', stats: { records: 1 } }]
  }
  const visitors = { watch: () => () => 'no visits' }
  const { actions } = new Scenario(mesh as unknown as Mesh, shops as unknown as Shops, visitors as never, '')
  const lines: string[] = []
  const press = (label: string) => actions[label]?.(line => lines.push(line))

  const [first, second] = await Promise.allSettled([press('Write here, read there'), press('Add one')])
  expect(first).toMatchObject({ status: 'rejected', reason: new Error('process 2 did not answer') })
  expect(second).toMatchObject({ status: 'fulfilled', value: expect.stringMatching(/^Process 3 was open .* 1 value /) })
  expect(steps).toEqual(['ask', 'add'])
  expect(lines.slice(1)).toEqual(['“Add one” waits until “Write here, read there” has completed.', '“Add one” begins.'])
})

it('a button asks again if the mesh of a process refuses a write for a moment', async () => {
  const statuses = [503, 503, 200]
  const server = createServer((_, response) => response.writeHead(statuses.shift() ?? 500).end('"done"'))
  onTestFinished(() => void server.close().closeAllConnections())
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const shop = new Shop({ child: { pid: 7 } as never, url, ended: Promise.resolve() })
  expect(await shop.persist('/products/1?priceCents=5', { method: 'PUT' })).toBe('done')
})
