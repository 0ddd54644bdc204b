/** Starts one contender in a new process. Reports the time since the start of the process, and its memory. */
import { setTimeout as sleep } from 'node:timers/promises'

export interface StartPlan {
  readonly contender: 'nothing' | 'ioredis' | 'solo' | 'alone' | 'joining'
  readonly port?: number
  readonly seeds?: readonly string[]
  readonly secret: string
}

export interface Started {
  /** From the start of the process. */
  readonly readyMs: number
  readonly rssMiB: number
}

const REST_MS = 300

async function start({ contender, port, seeds: addresses = [], secret }: StartPlan): Promise<void> {
  if (contender === 'nothing') return
  if (contender === 'ioredis') {
    const { Redis } = await import('ioredis')
    await new Redis(port ?? 0, '127.0.0.1').ping()
    return
  }
  const { createMesh, seeds } = await import('cachemesh')
  if (contender === 'solo') {
    await createMesh({ name: 'start', listen: false, log: false })
    return
  }
  const discovery = addresses.length === 0 ? [] : [seeds(addresses)]
  const mesh = await createMesh({ name: 'start', secret, listen: '127.0.0.1:0', discovery, log: false })
  await mesh.ready({ members: contender === 'joining' ? 2 : 1, timeout: '20s' })
}

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())
await start(JSON.parse(process.argv[2] as string) as StartPlan)
const readyMs = performance.now()
await sleep(REST_MS)
process.send?.({ readyMs, rssMiB: process.memoryUsage.rss() / 1024 ** 2 } satisfies Started)
