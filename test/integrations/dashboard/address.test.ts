/** The line with the address of the dashboard. Only a terminal gets it, because it contains the access token. */
import { createServer, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { afterEach, expect, it, vi } from 'vitest'
import { dashboard } from '../../../lib/integrations/dashboard/dashboard.ts'
import { FakeMesh } from './fake-mesh.ts'

const { isTTY } = process.stderr
const servers: Server[] = []

afterEach(() => {
  process.stderr.isTTY = isTTY
  vi.restoreAllMocks()
  for (const server of servers.splice(0)) server.close().closeAllConnections()
})

async function open(server: Server): Promise<string> {
  servers.push(server)
  await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

function linesOn(isTerminal: boolean): () => unknown[] {
  process.stderr.isTTY = isTerminal
  const write = vi.spyOn(process.stderr, 'write').mockReturnValue(true)
  return () => write.mock.calls.map(([line]) => line)
}

const newPage = () => dashboard(new FakeMesh().asMesh())
const lineAt = (address: string): RegExp => new RegExp(`^The dashboard of the mesh 'shop': ${address}/#new\\d+\\n$`)

it('a terminal gets the address when a server of the dashboard listens', async () => {
  const lines = linesOn(true)
  await open(createServer(() => {}))
  const address = await open(createServer(newPage()))
  await fetch(address)
  expect(lines()).toEqual([expect.stringMatching(lineAt(`${address}/cachemesh`))])
})

it('a terminal gets the address with the first request, if the dashboard is one part of the application', async () => {
  const lines = linesOn(true)
  const page = newPage()
  const address = await open(
    createServer((asked, answer) => page(Object.assign(asked, { baseUrl: '/ops' }), answer, () => answer.end()))
  )
  expect(lines()).toEqual([])
  await fetch(address)
  await fetch(address)
  expect(lines()).toEqual([expect.stringMatching(lineAt(`${address}/ops/cachemesh`))])
})

it('a log gets no address', async () => {
  const lines = linesOn(false)
  await fetch(await open(createServer(newPage())))
  expect(lines()).toEqual([])
})
