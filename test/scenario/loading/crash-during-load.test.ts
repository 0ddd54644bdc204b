/**
 * The primary of a key, or a caller, crashes while the key is loaded. In each run, that happens after a different event
 * of the simulator. The key is loaded at most twice, and all other callers get the value in time.
 */
import { describe, expect, it } from 'vitest'
import { keyOf, products, times, withProducts } from '../../support/scenario.ts'
import { CALLER_MS_MAX, type Kind, Storm } from '../../support/storm.ts'

const ORIGIN_MS = 40
const SIZE = 4
const MOMENTS = 25
const PRIMARY = 0
const CALLER = 1
const SEED = 420

interface Scenario {
  readonly kind: Kind
  readonly crashing: number
  readonly backups: number
}

let key: string | undefined

/** Member 1 asks first, so with getOrSet it gets the lease and loads. The others follow. */
async function beginReads({ kind, backups }: Scenario): Promise<Storm> {
  const storm = new Storm(SEED, { size: SIZE, kind, backups, originMs: () => ORIGIN_MS })
  const { t } = storm
  await t.run('2s')
  key ??= keyOf(t, PRIMARY)
  const sharedKey = key
  storm.read(CALLER, sharedKey)
  for (const ms of [5, 25])
    for (const index of times(SIZE, i => i)) {
      // A crashed process asks nothing.
      void t.sleep(ms).then(() => t.isAlive(index) && storm.read(index, sharedKey))
    }
  return storm
}

async function countEvents(scenario: Scenario): Promise<number> {
  const storm = await beginReads(scenario)
  const { world } = storm.t
  const stepsBefore = world.steps
  const all = times(SIZE, i => i)
  while (storm.reads.length < 1 + 2 * SIZE || !Number.isFinite(storm.waitedMs(all))) await world.step()
  expect(storm.calls).toEqual([1])
  return world.steps - stepsBefore
}

async function crashAfter(events: number, scenario: Scenario): Promise<Storm> {
  const storm = await beginReads(scenario)
  for (let i = 0; i < events; i++) await storm.t.world.step()
  storm.t.crash(scenario.crashing)
  await storm.t.run(CALLER_MS_MAX + 1_000)
  return storm
}

describe.each([
  ['load', 'the primary', PRIMARY, 1, 2],
  ['load', 'a caller', CALLER, 1, 2],
  ['getOrSet', 'the primary', PRIMARY, 0, 2],
  ['getOrSet', 'the primary', PRIMARY, 1, 2],
  ['getOrSet', 'the loading caller', CALLER, 1, 2]
] as const)('%s: %s crashes at any moment', (kind, _, crashing, backups, loadsMax) => {
  it(`all others get the value after at most ${loadsMax} loads (backups: ${backups})`, { tags: ['long'] }, async () => {
    const scenario = { kind, crashing, backups }
    const events = await countEvents(scenario)
    const others = times(SIZE, i => i).filter(index => index !== crashing)
    const wrong: string[] = []
    let waitedMs = 0
    // With backups there are many more events, so the process crashes after every few of them only.
    const stride = Math.max(1, Math.floor(events / MOMENTS))
    for (let i = 0; i <= events; i += stride) {
      const storm = await crashAfter(i, scenario)
      waitedMs = Math.max(waitedMs, storm.waitedMs(others))
      if (storm.callsMax > loadsMax) wrong.push(`event ${i}: ${storm.callsMax} calls`)
      for (const each of new Set(storm.unserved(others))) wrong.push(`event ${i}: ${each}`)
    }
    expect(wrong).toEqual([])
    expect(waitedMs).toBeLessThanOrEqual(CALLER_MS_MAX)
    expect(events).toBeGreaterThan(30)
  })
})

it('a caller that crashes gets no lease again, even if it has asked for the key twice', async () => {
  const storm = new Storm(SEED, { size: SIZE, kind: 'getOrSet', backups: 1, originMs: () => ORIGIN_MS })
  const { t } = storm
  await t.run('2s')
  const sharedKey = keyOf(t, PRIMARY)
  for (const index of [CALLER, CALLER, 2]) {
    storm.read(index, sharedKey)
    await t.run('5ms')
  }
  t.crash(CALLER)
  await t.run(CALLER_MS_MAX + 1_000)
  expect(storm.unserved([2])).toEqual([])
})

it('a waiter gets the value that was set during the load, and loads nothing, if the lease holder crashes', async () => {
  const t = await withProducts(3, 1)
  const key = keyOf(t, 0)
  void products(t, 1).getOrSet(key, () => new Promise(() => {}))
  await t.run('10ms')
  const waiting = products(t, 2).getOrSet(key, () => 'loaded')
  await t.run('10ms')
  await t.until(products(t, 0).set(key, 'set'))
  t.crash(1)
  expect(await t.until(waiting)).toBe('set')
})
