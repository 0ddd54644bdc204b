import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import {
  expiryFrom,
  expiryWithTtl,
  isPlainlyFresh,
  type Lifetime,
  type LifetimeTerms,
  lifetimeBytes,
  PLAIN_TERMS,
  softened,
  splitLifetime,
  withSupersedesUntil,
  writeLifetime
} from '../../../lib/store/lifetime.ts'

const NONE: LifetimeTerms = { revalidateMs: 0, staleMs: 0, ahead: 0, tags: new Uint8Array(0) }
const lifetimeOf = (over: Partial<LifetimeTerms>, ttlMs = 1_000) => expiryFrom(100, ttlMs, { ...NONE, ...over })

function joinLifetime(lifetime: Lifetime, value: Uint8Array): Uint8Array {
  const memory = new Uint8Array(3 + lifetimeBytes(lifetime) + value.length)
  writeLifetime(lifetime, memory, 3)
  memory.set(value, 3 + lifetimeBytes(lifetime))
  return memory.subarray(3)
}

describe('the lifetime of a value', () => {
  it('is only a time of expiry if there are no other options', () => {
    expect(expiryFrom(100, 1_000, undefined)).toEqual({ expiresAtMs: 1_100, lifetime: undefined })
  })

  it.each([
    [{ revalidateMs: 500, staleMs: 300 }, 1_600, 1_600],
    [{ revalidateMs: 300, staleMs: 500 }, 1_600, 1_400]
  ])('expires with the longer of its windows, not with their sum: %j', (over, expiresAtMs, revalidateUntilMs) => {
    const kept = lifetimeOf(over)
    expect(kept).toMatchObject({ expiresAtMs, lifetime: { freshUntilMs: 1_100, revalidateUntilMs } })
  })

  it('is infinite if the TTL is, and has no refresh ahead then', () => {
    const endless = Number.POSITIVE_INFINITY
    const { expiresAtMs, lifetime } = lifetimeOf({ revalidateMs: 500, ahead: 0.2 }, endless)
    expect([expiresAtMs, lifetime?.freshUntilMs, lifetime?.aheadFromMs]).toEqual([endless, endless, endless])
    expect(lifetime && isPlainlyFresh(lifetime, 1e12)).toBe(true)
  })

  it('has stale windows of the same length after a new TTL, and the same share for a refresh', () => {
    const before = lifetimeOf({ revalidateMs: 500, staleMs: 700, ahead: 0.2 })
    const anew = expiryWithTtl(before, 5_000, 10_000, { ...PLAIN_TERMS, ahead: 0.2 })
    const lifetime = { freshUntilMs: 15_000, revalidateUntilMs: 15_500, aheadFromMs: 13_000 }
    expect(anew).toMatchObject({ expiresAtMs: 15_700, lifetime })
  })

  it('is the same after it was stored in front of a value', async () => {
    const time = fc.double({ noNaN: true })
    const bytes = fc.uint8Array({ maxLength: 300 })
    const fresh = { freshUntilMs: time, revalidateUntilMs: time, aheadFromMs: time }
    const lifetime = fc.record({ ...fresh, supersedesUntilMs: time, tags: bytes }, { noNullPrototype: true })
    await fc.assert(
      fc.property(lifetime, bytes, (one, value) => {
        expect(splitLifetime(joinLifetime(one, value))).toEqual({ lifetime: one, value })
      })
    )
  })
})

it('a refresh ahead begins in the last share of the TTL', () => {
  const { lifetime } = lifetimeOf({ ahead: 0.2 })
  if (lifetime === undefined) throw new Error('it has no lifetime')
  expect([899, 901].map(ms => isPlainlyFresh(lifetime, ms))).toEqual([true, false])
})

describe('supersedesUntilMs of a record', () => {
  it('is stored with the value, and changes nothing else', () => {
    const plain = { expiresAtMs: 900, lifetime: undefined }
    expect(withSupersedesUntil(plain, 0)).toBe(plain)
    const { lifetime } = withSupersedesUntil(plain, 2_000)
    expect(lifetime !== undefined && isPlainlyFresh(lifetime, 899)).toBe(true)
    if (lifetime !== undefined)
      expect(splitLifetime(joinLifetime(lifetime, Uint8Array.of(1))).lifetime).toEqual(lifetime)
    const kept = lifetimeOf({ revalidateMs: 5, tags: Uint8Array.of(1, 65) })
    expect(withSupersedesUntil(withSupersedesUntil(kept, 9_000), 0)).toEqual(kept)
  })
})

describe('a value that is made stale', () => {
  const windows = { revalidateMs: 30, staleMs: 50, ahead: 0.2, tags: Uint8Array.of(1) }

  it('has windows that begin now, and the same tags', () => {
    const kept = expiryFrom(1_000, 100, windows)
    expect(softened(kept, 1_040)).toEqual({
      expiresAtMs: 1_090,
      lifetime: { ...kept.lifetime, freshUntilMs: 1_040, revalidateUntilMs: 1_070, aheadFromMs: 1_020 }
    })
  })

  it('cannot be answered if it has no windows, or if they have ended', () => {
    expect(softened(expiryFrom(1_000, 100, undefined), 1_040)).toBeUndefined()
    expect(softened(expiryFrom(1_000, 100, { ...windows, revalidateMs: 0, staleMs: 0 }), 1_040)).toBeUndefined()
    expect(softened(expiryFrom(1_000, 100, windows), 1_150)).toBeUndefined()
  })

  it('does not change if it was stale before', () => {
    const kept = expiryFrom(1_000, 100, windows)
    expect(softened(kept, 1_120)).toEqual(kept)
  })

  it('takes the windows of its cache if it was fresh forever', () => {
    const kept = expiryFrom(1_000, Number.POSITIVE_INFINITY, windows)
    const ofCache = { staleWhileRevalidateMs: 7, staleIfErrorMs: 5 }
    expect(softened(kept, 1_040, ofCache)).toMatchObject({
      expiresAtMs: 1_047,
      lifetime: { freshUntilMs: 1_040, revalidateUntilMs: 1_047 }
    })
    expect(softened(kept, 1_040)).toBeUndefined()
  })

  it.each([0, 1, 39, 99, 100, 101, 149])('never lasts longer than before (%s ms later)', laterMs => {
    const kept = expiryFrom(1_000, 100, windows)
    const after = softened(kept, 1_000 + laterMs)
    expect(after?.expiresAtMs).toBeLessThanOrEqual(kept.expiresAtMs)
    expect(after?.lifetime?.revalidateUntilMs).toBeLessThanOrEqual(kept.lifetime?.revalidateUntilMs as number)
    expect(after?.lifetime?.freshUntilMs).toBeLessThanOrEqual(1_000 + laterMs)
  })
})
