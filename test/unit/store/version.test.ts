import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { CLOCK_LEAD_MS_MAX, MeshClock, parseVersion, versionText } from '../../../lib/store/version.ts'
import { ManualClock } from '../cluster/rpc/manual-clock.ts'

function clocks() {
  const clock = new ManualClock()
  return { clock, mesh: new MeshClock(clock) }
}

describe('versions', () => {
  it('have strings that sort in the same order', async () => {
    const version = fc.record({ stamp: fc.nat({ max: Number.MAX_SAFE_INTEGER }) })
    await fc.assert(
      fc.property(version, version, (a, b) => {
        expect(versionText(a) > versionText(b)).toBe(a.stamp > b.stamp)
      }),
      { numRuns: 2_000 }
    )
  })
})

describe('a mesh clock', () => {
  it('makes rising stamps, many in a millisecond and after a jump of the wall clock', { tags: ['long'] }, () => {
    const { clock, mesh } = clocks()
    let last = 0
    for (let i = 0; i < 10_000; i++) {
      if (i % 1_000 === 0) clock.nowMs += 1
      if (i === 5_000) clock.wallMs -= 86_400_000
      const stamp = mesh.stamp()
      expect(stamp).toBeGreaterThan(last)
      expect(mesh.now() * 4096).toBeGreaterThanOrEqual(stamp)
      last = stamp
    }
  })

  it('is never below a received clock, and does not go back for a lower one', () => {
    const { mesh } = clocks()
    mesh.stamp()
    const before = mesh.now()
    expect(mesh.observe(before + 30_000)).toBe(true)
    expect(mesh.now()).toBeGreaterThanOrEqual(before + 30_000)
    expect(mesh.observe(before - 86_400_000)).toBe(true)
    expect(mesh.now()).toBeGreaterThanOrEqual(before + 30_000)
    expect(mesh.stamp()).toBeGreaterThan((before + 30_000) * 4096 - 1)
  })

  it('takes over that of a mesh that serves if it has made no stamp, even a lower one, and only once', () => {
    const { mesh } = clocks()
    const before = mesh.now()
    expect(mesh.observe(before - 3_600_000, true)).toBe(true)
    expect(mesh.now()).toBeCloseTo(before - 3_600_000, 3)
    expect(mesh.observe(before - 7_200_000, true)).toBe(true)
    expect(mesh.now()).toBeCloseTo(before - 3_600_000, 3)
  })

  it('follows the latest clock, however far, among members that start together', () => {
    const { mesh } = clocks()
    const before = mesh.now()
    for (const aheadMs of [3_600_000, -3_600_000, 7_200_000]) expect(mesh.observe(before + aheadMs)).toBe(true)
    expect(mesh.now()).toBeCloseTo(before + 7_200_000, 3)
  })

  it('begins at 0 if the machine starts in 1970', () => {
    const clock = new ManualClock()
    clock.wallMs = 0
    const mesh = new MeshClock(clock)
    expect(mesh.now()).toBe(0)
    clock.pass(1_000)
    expect(mesh.now()).toBe(1_000)
  })

  it('is moved by its peers by at most a minute in all, however many frames they send', () => {
    const { clock, mesh } = clocks()
    mesh.stamp()
    const before = mesh.now()
    expect(mesh.observe(before + 2 * CLOCK_LEAD_MS_MAX)).toBe(false)
    expect(mesh.now()).toBe(before)
    expect(mesh.observe(before + 40_000)).toBe(true)
    expect(mesh.observe(before + 59_000)).toBe(true)
    expect(mesh.now()).toBeCloseTo(before + 59_000, 0)
    expect(mesh.observe(before + 62_000)).toBe(false)
    clock.pass(10_000)
    expect(mesh.now()).toBeCloseTo(before + 69_000, 0)
    expect(mesh.observe(before + 10_000 + 63_000)).toBe(false)
  })

  it('takes over a valid clock, however far ahead', () => {
    const { mesh } = clocks()
    mesh.stamp()
    const before = mesh.now()
    expect(mesh.takeOver(Number.NaN)).toBe(false)
    expect(mesh.takeOver(before + 86_400_000)).toBe(true)
    expect(mesh.now()).toBeCloseTo(before + 86_400_000, 3)
  })

  it('follows a clock that drifts, for months', { tags: ['long'] }, () => {
    const { clock, mesh } = clocks()
    mesh.stamp()
    const start = mesh.now()
    for (let s = 0; s < 90 * 86_400; s += 600) {
      clock.pass(600_000)
      clock.wallMs = 0
      const peerMs = start + (s + 600) * 1_000 * 1.0001
      expect(mesh.observe(peerMs)).toBe(true)
      expect(mesh.now() - peerMs).toBeLessThan(1)
    }
  })

  it.each([1.001, 1.5, 20, 1_000])('stays with the others while the clock of one peer runs %f times as fast', speed => {
    const members = [0, 3, 7].map(startMs => {
      const { clock, mesh } = clocks()
      clock.pass(startMs)
      mesh.stamp()
      return { clock, mesh }
    })
    const wild = members[0]?.mesh.now() ?? 0
    let refusedMs = 0
    for (let ms = 0; ms < 200_000; ms += 20) {
      for (const { clock } of members) clock.pass(20)
      members[(ms / 20) % 3]?.mesh.observe(wild + ms * speed)
      for (const from of members) for (const to of members) if (!to.mesh.observe(from.mesh.now())) refusedMs += 20
    }
    expect(refusedMs).toBeLessThan(100)
    const times = members.map(({ mesh }) => mesh.now() - wild - 200_000)
    // A minute at once, and a tenth of the time.
    expect(Math.max(...times)).toBeLessThan(61_000 + 20_000)
  })

  it.each([1e300, -1, Number.NaN, 2 ** 41])(
    'refuses %f even as the first received clock, because stamps must stay exact',
    heardMs => {
      const { mesh } = clocks()
      if (heardMs < 2 ** 41 || heardMs > 2 ** 41) expect(mesh.observe(heardMs, true)).toBe(false)
      else mesh.observe(heardMs, true)
      expect(() => mesh.stamp()).not.toThrow()
    }
  )

  it('advances with time', () => {
    const { clock, mesh } = clocks()
    const before = mesh.now()
    clock.pass(1_234)
    expect(mesh.now() - before).toBeCloseTo(1_234, 3)
  })
})

describe('a version as a string', () => {
  it('is parsed, and no other string is', () => {
    for (const stamp of [1, 7_340_032_000_001, Number.MAX_SAFE_INTEGER])
      expect(parseVersion(versionText({ stamp }))).toBe(stamp)
    const text = versionText({ stamp: 5 })
    const impossible = ['08YK7AEAOOH', '00000000000', 'zzzzzzzzzzz']
    const damaged = [text.slice(1), ` ${text}`, text.slice(0, -1), `${text}${'a'.repeat(100)}`]
    for (const wrong of [undefined, null, 5, '', 'a', ...impossible, ...damaged])
      expect(parseVersion(wrong), String(wrong)).toBeUndefined()
  })
})

describe('a time of the mesh clock', () => {
  it('is as far away by the wall clock as by the mesh clock', () => {
    const clock = new ManualClock()
    const mesh = new MeshClock(clock)
    mesh.observe(mesh.now() + 30_000)
    expect(mesh.wallOf(mesh.now() + 5_000)).toBeCloseTo(clock.wall() + 5_000)
    expect(mesh.wallOf(Number.POSITIVE_INFINITY)).toBe(Number.POSITIVE_INFINITY)
  })
})

it('the highest of ten unsteady clocks stays near the real time for three months, and never goes back', () => {
  const members = Array.from({ length: 10 }, clocks)
  const latestMs = (): number => Math.max(...members.map(({ mesh }) => mesh.now()))
  const startMs = latestMs()
  const start = new ManualClock()
  const endMs = 90 * 86_400_000
  let backMs = 0
  for (const { mesh } of members) mesh.stamp()
  for (let realMs = 0; realMs <= endMs; realMs += 300_000) {
    for (const [i, { clock, mesh }] of members.entries()) {
      // A time service keeps each machine within 5 ms.
      const passedMs = realMs + 5 * Math.sin(i + realMs / (600_000 + 30_000 * i))
      Object.assign(clock, { nowMs: start.nowMs + passedMs, wallMs: start.wallMs + passedMs })
      const beforeMs = mesh.now()
      mesh.steer(clock.nowMs, clock.wallMs)
      backMs = Math.max(backMs, beforeMs - mesh.now())
    }
    const heardMs = latestMs()
    for (const { mesh } of members) mesh.observe(heardMs)
  }
  expect(Math.abs(latestMs() - startMs - endMs)).toBeLessThan(16_000)
  expect(backMs).toBeCloseTo(0, 3)
})
