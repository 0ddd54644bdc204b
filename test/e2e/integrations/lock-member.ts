/**
 * A process that competes for a lock, for the leadership and for each tick, and appends what it gets to a shared file. The
 * monotonic clock is the same for all processes of a machine.
 */
import { appendFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { createMesh } from '../../../lib/index.ts'
import { createLocks, type Lease } from '../../../lib/integrations/lock.ts'

export type LockEvent = { readonly pid: number } & (
  | { readonly name: string; readonly token: number; readonly validAtMs: number }
  | { readonly tick: number }
)

const TICK_MS = 100
const file = process.argv[2] as string
const note = (event: object): void => appendFileSync(file, `${JSON.stringify({ pid: process.pid, ...event })}\n`)

const mesh = await createMesh({ name: 'locks', minMembers: 2 })
const locks = createLocks(mesh, { ttl: '4s' })
const stopping = new AbortController()

/** The time is taken first. So a stall between the two steps cannot make a lease look longer than it was. */
function noteIfHeld(lease: Lease): void {
  const validAtMs = Number(process.hrtime.bigint()) / 1e6
  if (lease.isHeld) note({ name: lease.name, token: lease.token, validAtMs })
}

async function hold(lease: Lease, steps: number): Promise<void> {
  for (let step = 0; step < steps && !lease.signal.aborted; step++) {
    noteIfHeld(lease)
    await sleep(20)
  }
}

async function repeat(call: () => Promise<unknown>): Promise<void> {
  while (!stopping.signal.aborted) await call().catch(error => process.stderr.write(`${error.code}\n`))
}

async function nextTick(): Promise<void> {
  await sleep(TICK_MS - (Date.now() % TICK_MS))
  const tick = Math.round(Date.now() / TICK_MS)
  await locks.once(`tick:${tick}`, () => note({ tick }), { signal: stopping.signal })
}

const leadership = locks.lead('leader', lease => hold(lease, Number.POSITIVE_INFINITY))
const loops = [
  repeat(() => locks.using('mutex', lease => hold(lease, 3), { signal: stopping.signal })),
  repeat(nextTick)
]

process.once('SIGTERM', async () => {
  stopping.abort()
  await Promise.all([leadership.stop(), ...loops])
  await mesh.leave()
})
