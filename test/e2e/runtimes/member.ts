/** A member in a process of its own, made from the bundle that users install. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Mesh, MeshOptions } from '../../../lib/index.ts'
import { answerCalls } from './answer-calls.ts'

const bundle = (name: string) => import(new URL(`../../../esm/${name}.js`, import.meta.url).href)
const { createMesh, seeds }: typeof import('../../../lib/index.ts') = await bundle('index')

let mesh: Mesh
const carts = () => mesh.cache<{ n: number; padding: string }>('carts')

const calls = {
  async create(options: MeshOptions, addresses?: string[]) {
    mesh = await createMesh({ requestTimeout: '20s', ...options, ...(addresses && { discovery: [seeds(addresses)] }) })
    mesh.cache('carts', { ttl: '1h' })
    mesh.cache('rows', { ttl: '1h', load: (id: string) => `row ${id}` })
  },
  ready: (members: number) => mesh.ready({ members, warm: 1, timeout: '2m' }),
  isSafeToStop: () => mesh.health().safeToStop.ok,
  members: () => mesh.members.length,
  relayedLinks: () => mesh.members.filter(member => member.relay !== undefined).length,
  set: (key: string, n: number, bytes = 10) => carts().set(key, { n, padding: 'x'.repeat(bytes) }),
  get: async (key: string) => (await carts().get(key))?.n ?? 0,
  row: (id: string) => mesh.cache<string>('rows').get(id),
  /** Resolves with the URL of the dashboard. */
  async serveDashboard() {
    const { dashboard }: typeof import('../../../lib/integrations/dashboard/dashboard.ts') = await bundle('dashboard')
    const server = createServer(dashboard(mesh, { authorize: () => true }))
    await once(server.listen(0, '127.0.0.1'), 'listening')
    return `http://127.0.0.1:${(server.address() as AddressInfo).port}/cachemesh/`
  }
}
export type MemberCalls = typeof calls
answerCalls(calls)
