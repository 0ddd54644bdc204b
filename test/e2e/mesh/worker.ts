/**
 * The program of a worker that node:cluster or PM2 starts. All workers get the same plan. Each one becomes a member,
 * waits for the others, reads a key, and reports to the server of the test. That server is also the origin.
 */
import { createMesh, type MeshOptions } from '../../../lib/index.ts'

export interface WorkerPlan extends Pick<MeshOptions, 'name' | 'listen'> {
  members: number
  callers: number
}

export interface WorkerReport {
  readonly id: string
  readonly addresses: readonly string[]
  readonly members: number
  /** The distinct values that the callers got. */
  readonly values: readonly unknown[]
  /** Loads of a process that had waited for the mesh in vain. */
  readonly loadsWithoutMesh: number
}

const { ORIGIN = '', PLAN = '' } = process.env
const plan: WorkerPlan = JSON.parse(PLAN)
const { members, callers, ...options } = plan

async function ask(path: string, body?: unknown): Promise<string> {
  const response = await fetch(
    `${ORIGIN}${path}`,
    body === undefined ? {} : { method: 'POST', body: JSON.stringify(body) }
  )
  if (!response.ok) throw new Error(`the origin answered ${response.status} to ${path}`)
  return response.text()
}

try {
  const mesh = await createMesh(options)
  const cache = mesh.cache('products', { ttl: '1h', load: (key: string) => ask(`/load/${key}`) })
  // While a member still joins, a key may be loaded twice.
  await mesh.ready({ members, warm: 1, timeout: '5m' })
  // The server answers when all workers have sent this request.
  await ask('/ready')
  const values = await Promise.all(Array.from({ length: callers }, () => cache.get('lamp')))
  const self = mesh.members.find(member => member.self)
  const report: WorkerReport = {
    id: mesh.id,
    addresses: self?.addresses ?? [],
    members: mesh.members.length,
    values: [...new Set(values)],
    loadsWithoutMesh: mesh.stats().loadsUnstoredTotal
  }
  await ask('/report', report)
} catch (error) {
  await ask('/failed', String(error))
}
