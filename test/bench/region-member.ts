/** A member of one region, for `regions.ts`. It writes, and notes when it hears of changes in the other region. */
import { createMesh, seeds } from 'cachemesh'
import { varyingTexts } from './workload.ts'

export interface RegionPlan {
  readonly secret: string
  readonly listen: string
  readonly near: readonly string[]
  /** Where the members of the other region are. Undefined for a mesh without regions. */
  readonly far: readonly string[] | undefined
  readonly region: string
}

/** A key, and when something happened to it, by the clock of the machine. */
export type Moment = readonly [key: string, atMs: number]

export type Order =
  | { readonly write: readonly string[]; readonly everyMs: number }
  | { readonly heard: true }
  | { readonly writeMany: number }
  | { readonly cpuMs: true }

/** Writes at once, and the pause after them. Without it, the processes of both regions would fight for the CPU. */
const AT_ONCE = 32
const PAUSE_MS = 5
const KEYS = 5_000

const plan = JSON.parse(process.argv[2] as string) as RegionPlan
const { secret, listen, near, far, region } = plan
const now = (): number => performance.timeOrigin + performance.now()
const heard: Moment[] = []

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())
const other = region === 'eu' ? 'us' : 'eu'
const regions = far && { region, regions: { [other]: [seeds(far)] } }
const mesh = await createMesh({ name: 'regions', secret, listen, discovery: [seeds(near)], log: false, ...regions })
await mesh.ready({ members: near.length, timeout: '30s' })
const rows = mesh.cache<string>('rows', { ttl: '1h' })
rows.on('invalidate', event => {
  if ('key' in event) heard.push([event.key, now()])
})
const nextValue = varyingTexts(1_000)

async function write(keys: readonly string[], everyMs: number): Promise<Moment[]> {
  const written: Moment[] = []
  for (const key of keys) {
    const atMs = now()
    await rows.set(key, nextValue())
    written.push([key, atMs])
    await new Promise(resolve => setTimeout(resolve, everyMs))
  }
  return written
}

async function writeMany(calls: number): Promise<void> {
  for (let call = 0; call < calls; call += AT_ONCE) {
    await Promise.all(Array.from({ length: AT_ONCE }, (_, i) => rows.set(`h${(call + i) % KEYS}`, nextValue())))
    await new Promise(resolve => setTimeout(resolve, PAUSE_MS))
  }
}

process.on('message', async (order: Order) => {
  if ('write' in order) process.send?.(await write(order.write, order.everyMs))
  else if ('heard' in order) process.send?.(heard.splice(0))
  else if ('writeMany' in order) {
    await writeMany(order.writeMany)
    process.send?.({ done: true })
  } else {
    const { user, system } = process.cpuUsage()
    process.send?.((user + system) / 1_000)
  }
})
process.send?.({ started: true })
