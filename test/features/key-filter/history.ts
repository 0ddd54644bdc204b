/**
 * Random histories of the key filter. Members crash, stall, join and are split, while keys are added and filters are
 * filled and cleared. After an `add` or `fill` is confirmed, no member may deny its keys. Loaded values are not stored,
 * so each `get` asks the filter.
 */
import { expect } from 'vitest'
import { seededRandom } from '../../../lib/sim/world.ts'
import { type Cluster, cluster } from '../../../lib/testing.ts'
import { Starvation } from '../../sim/faults/starvation.ts'
import { mesh, orOurError, times } from '../../support/scenario.ts'

const SIZE = 5
const STEPS = 120

interface Counts {
  readonly wrong: string[]
  confirmed: number
  denials: number
}

export async function history(seed: number, isStarved = false): Promise<Counts> {
  const random = seededRandom(seed)
  const counts: Counts = { wrong: [], confirmed: 0, denials: 0 }
  const t: Cluster = cluster(SIZE, {
    newIds: seed % 2 === 1,
    seed,
    faults: { loss: 0, gossipLoss: 0.3 },
    start: member =>
      void member.cache('ids', {
        ttl: '1h',
        keyFilter: { keys: 20_000 },
        load: (key: string, { store }) => {
          store(false)
          return `row of ${key}`
        }
      })
  })
  const ids = (index: number) => mesh(t, index).cache('ids', undefined) as never as ReturnType<typeof typedCache>
  const rows: string[] = times(50, i => `base:${i}`)
  const confirmed: string[] = []
  const running = new Set<number>(times(SIZE, i => i))
  const open = new Set<Promise<unknown>>()
  let next = 0
  let sides: number[][] = []
  let hasRestarted = false
  let fault = ''
  let healAt = 0
  const pick = <T>(list: readonly T[]): T => list[random.integer(list.length)] as T
  const begin = (work: Promise<unknown>): void => {
    const settled = orOurError(work).finally(() => open.delete(settled))
    open.add(settled)
  }

  await t.run('3s')
  const starvation = new Starvation(t, random.fork('starvation'))
  if (isStarved) void starvation.begin()
  for (let step = 0; step < STEPS; step++) {
    const by = pick([...running])
    const dice = random.float()
    if (dice < 0.4) {
      const fresh = times(1 + random.integer(3), () => `fresh:${next++}`)
      rows.push(...fresh)
      const adding = ids(by).keyFilter.add(fresh)
      begin(adding.then(() => confirmed.push(...fresh)))
    } else if (dice < 0.47) {
      const allRows = [...rows]
      async function* keys(): AsyncGenerator<string> {
        for (const [i, key] of allRows.entries()) {
          if (i % 40 === 0) await t.sleep(random.integer(200))
          yield key
        }
      }
      const filling = ids(by).keyFilter.fill(keys(), { timeout: '15s' })
      begin(filling.then(() => confirmed.push(...allRows)))
    } else if (dice < 0.48) begin(ids(by).keyFilter.clear())
    else if (dice < 0.56 && t.now > healAt) {
      if (fault !== '') {
        if (sides.length > 0) t.heal()
        if (fault.startsWith('pause')) t.resume(Number(fault.slice(6)))
        if (fault.startsWith('crash')) t.restart(Number(fault.slice(6)))
        for (let i = 0; i < SIZE; i++) running.add(i)
        sides = []
        hasRestarted = false
        fault = ''
      } else {
        const kind = random.integer(4)
        const victim = random.integer(SIZE)
        if (kind === 0) {
          const side = times(SIZE, i => i).filter(() => random.float() < 0.5)
          const otherSide = times(SIZE, i => i).filter(i => !side.includes(i))
          t.cut(side, otherSide)
          sides = [side, otherSide]
          fault = 'cut'
        } else if (kind === 1) {
          t.pause(victim)
          running.delete(victim)
          fault = `pause ${victim}`
        } else if (kind === 2) {
          t.crash(victim)
          running.delete(victim)
          fault = `crash ${victim}`
        } else t.disconnect(victim, (victim + 1) % SIZE)
      }
      healAt = t.now + 500 + random.integer(20_000)
    }
    // A member that restarts during a split hears only from members of its own side.
    if (sides.some(side => side.length > 1 && side.includes(by)) && !hasRestarted && random.float() < 0.1) {
      t.restart(by)
      hasRestarted = true
    }
    await t.run(random.integer(4) === 0 ? 2_000 : random.integer(300))
    const known = [...confirmed]
    const asker = pick([...running])
    const wanted = [...times(Math.min(8, known.length), () => pick(known)), ...known.slice(-4)]
    const atMs = t.now
    const read = async (key: string): Promise<void> => {
      if ((await ids(asker).get(key)) !== undefined) return
      if (key.startsWith('nowhere')) counts.denials++
      else counts.wrong.push(`at ${atMs} member ${asker} was denied ${key} (${fault})`)
    }
    for (const key of [...wanted, `nowhere:${step}`]) begin(read(key))
  }
  t.heal()
  starvation.end()
  for (let i = 0; i < SIZE; i++) if (!running.has(i)) fault.startsWith('crash') ? t.restart(i) : t.resume(i)
  await t.run('40s')
  counts.confirmed = confirmed.length
  return counts
}

export async function expectNoWrongDenial(seed: number): Promise<void> {
  const { wrong, confirmed, denials } = await history(seed)
  expect(wrong.slice(0, 5)).toEqual([])
  // A history without these would prove nothing.
  expect(Math.min(confirmed, denials)).toBeGreaterThan(0)
}

/** Used only for its type. */
function typedCache(t: Cluster) {
  return mesh(t, 0).cache('ids', { ttl: '1h', load: (key: string): string | undefined => key })
}
