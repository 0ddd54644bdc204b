/** Three members compete for many locks and for each tick, while one after the other crashes, hangs or is replaced. */
import { expect, it } from 'vitest'
import { isMeshError } from '../../../lib/index.ts'
import type { Lease } from '../../../lib/integrations/lock.ts'
import { seededRandom } from '../../../lib/sim/world.ts'
import { mesh, times } from '../../support/scenario.ts'
import { sleep, World } from './world.ts'

/** Enough that each member is the primary of some. */
const NAMES = times(8, i => `lock-${i}`)
const TICK_MS = 50

/** What the members have got, and each way in which that breaks a guarantee. */
class Judge {
  readonly violations: string[] = []
  readonly ticks = new Set<string>()
  grants = 0
  readonly #latest = new Map<string, Lease>()

  granted(lease: Lease): void {
    const before = this.#latest.get(lease.name)
    if (before?.isHeld === true) this.violations.push(`${lease.name} has two holders`)
    if (before !== undefined && before.token >= lease.token) this.violations.push(`a token of ${lease.name} went back`)
    this.#latest.set(lease.name, lease)
    this.grants++
  }

  ticked(tick: string): void {
    if (this.ticks.has(tick)) this.violations.push(`${tick} ran twice`)
    this.ticks.add(tick)
  }

  /** A call may fail in a fault, but only with an error of the mesh. */
  readonly failed = (error: unknown): void => {
    if (!isMeshError(error)) this.violations.push(String(error))
  }
}

async function fault(world: World, kind: string, index: number, pass: (ms: number) => Promise<void>): Promise<void> {
  const { t } = world
  if (kind === 'hang') t.pause(index)
  else if (kind === 'crash') t.crash(index)
  else void mesh(t, index).leave()
  await pass(kind === 'hang' ? 5_000 : 2_000)
  if (kind === 'hang') t.resume(index)
  else t.restart(index)
  await pass(3_000)
}

it.each([1, 2, 3])('keeps the guarantees of locks and ticks (seed %i)', { tags: ['long'] }, async seed => {
  const world = await World.of(3, { ttl: '2s' }, { seed })
  const judge = new Judge()
  const random = seededRandom(seed)
  const work = (lease: Lease): Promise<void> => {
    judge.granted(lease)
    return sleep(random.integer(3_000))
  }
  function compete(): void {
    const tick = `tick-${Math.floor(performance.now() / TICK_MS)}`
    const index = random.integer(3)
    if (!world.t.isAlive(index) || mesh(world.t, index).state !== 'ready') return
    const locks = world.locks(index)
    locks.once(tick, () => judge.ticked(tick)).catch(judge.failed)
    locks.using(NAMES[random.integer(NAMES.length)] as string, work, { wait: 100 }).catch(judge.failed)
  }
  const pass = (ms: number): Promise<void> => world.pass(ms, compete)
  for (const kind of ['crash', 'hang', 'deploy', 'hang', 'crash']) await fault(world, kind, random.integer(3), pass)
  expect(judge.violations).toEqual([])
  expect(judge.grants).toBeGreaterThan(50)
  expect(judge.ticks.size).toBeGreaterThan(400)
})
