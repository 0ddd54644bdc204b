/** The server process of a contender: a data member, serveRedis or the TCP echo. It sends its addresses to its parent. */
import { createMesh } from 'cachemesh'
import { serveRedis } from 'cachemesh/redis'
import { discoveryOf } from './discovery.ts'
import { startEcho } from './echo.ts'
import './steady.ts'

export type ServerPlan =
  | { readonly kind: 'echo'; readonly valueBytes: number }
  | { readonly kind: 'redis'; readonly path: string; readonly mesh?: string }
  | {
      readonly kind: 'cachemesh'
      readonly name: string
      readonly secret: string
      /** The addresses of the data members that run already. */
      readonly runningMembers: readonly string[]
      readonly bySocketFile?: boolean
      readonly memoryBytes?: number
    }

export type Listening = { readonly addresses: readonly string[] }

async function listen(plan: ServerPlan): Promise<Listening> {
  if (plan.kind === 'echo') {
    const { port } = await startEcho(plan.valueBytes)
    return { addresses: [`127.0.0.1:${port}`] }
  }
  if (plan.kind === 'redis') {
    const where = plan.mesh === undefined ? ({ name: 'redis', listen: false } as const) : { name: plan.mesh }
    const mesh = await createMesh({ ...where, memory: '512mb', log: false })
    return { addresses: [(await serveRedis(mesh, { path: plan.path })).address] }
  }
  const { name, secret, runningMembers, bySocketFile, memoryBytes = '512mb' } = plan
  const discovery = discoveryOf(runningMembers, bySocketFile)
  const mesh = await createMesh({ name, secret, listen: '127.0.0.1:0', discovery, memory: memoryBytes, log: false })
  return { addresses: mesh.members.find(member => member.self)?.addresses ?? [] }
}

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())
process.send?.(await listen(JSON.parse(process.argv[2] as string) as ServerPlan))
