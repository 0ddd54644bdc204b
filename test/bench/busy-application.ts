/**
 * An application for `busy.ts`. Its main thread is blocked again and again, as its parent says. Its keys are in the same
 * thread, or in one of their own. It can also measure its own calls.
 */
import { type Cache, createMesh, type Mesh, seeds } from 'cachemesh'

export interface ApplicationPlan {
  readonly name: string
  readonly secret: string
  readonly thread: boolean
  readonly runningMembers: readonly string[]
}

/** The main thread is blocked for `ms`, `perSecond` times a second. */
export interface Blocking {
  readonly ms: number
  readonly perSecond: number
}

export interface Started {
  readonly addresses: readonly string[]
  readonly startedMs: number
  readonly residentMb: number
}

/**
 * The time of one `get`, one after the other: of keys whose primary is this member, and of all others. With a thread,
 * this member has no keys, and the first time is missing.
 */
export interface CallTimes {
  readonly localUs: number | undefined
  readonly remoteUs: number
}

const KEYS = 2_000
const plan = JSON.parse(process.argv[2] as string) as ApplicationPlan
let timer: NodeJS.Timeout | undefined

// This process exits even if the benchmark is interrupted.
process.on('disconnect', () => process.exit())
const mesh = await startMember()
const cache = mesh.cache<Uint8Array>('calls', { ttl: '1h', backups: 0, near: false })
process.on('message', async (order: Blocking | { readonly measure: true }) => {
  if ('measure' in order) {
    process.send?.(await callTimes())
    return
  }
  clearInterval(timer)
  if (order.ms > 0) timer = setInterval(() => block(order.ms), 1_000 / order.perSecond)
  process.send?.({ done: true })
})

async function startMember(): Promise<Mesh> {
  const { name, secret, thread, runningMembers } = plan
  const discovery = runningMembers.length === 0 ? [] : [seeds(runningMembers)]
  const beganMs = performance.now()
  const member = await createMesh({ name, secret, listen: '127.0.0.1:0', discovery, thread, log: false })
  const startedMs = performance.now() - beganMs
  const addresses = member.members.find(({ self }) => self)?.addresses ?? []
  process.send?.({ addresses, startedMs, residentMb: process.memoryUsage.rss() / 1e6 } satisfies Started)
  return member
}

async function callTimes(): Promise<CallTimes> {
  const keys = Array.from({ length: KEYS }, (_, i) => `key-${i}`)
  await cache.setMany(keys.map(key => [key, new Uint8Array(200)] as const))
  const entries = await Promise.all(keys.map(key => cache.getEntry(key)))
  const isLocal = (_: string, i: number): boolean => entries[i]?.from === 'local'
  const local = keys.filter(isLocal)
  const remote = keys.filter((key, i) => !isLocal(key, i))
  return { localUs: local.length === 0 ? undefined : await timeOf(cache, local), remoteUs: await timeOf(cache, remote) }
}

async function timeOf(calls: Cache<Uint8Array>, keys: readonly string[]): Promise<number> {
  const beganMs = performance.now()
  for (const key of keys) await calls.get(key)
  return ((performance.now() - beganMs) * 1_000) / keys.length
}

function block(ms: number): void {
  const untilMs = performance.now() + ms
  while (performance.now() < untilMs);
}
