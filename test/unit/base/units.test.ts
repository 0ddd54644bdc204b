import { describe, expect, it } from 'vitest'
import { byteCount, durationMs, timestampMs, ttlMs } from '../../../lib/base/units.ts'
import { durationMsOf } from '../../../lib/integrations/shared/duration.ts'
import { refusalOf } from '../../support/refusal.ts'

describe('durations', () => {
  it.each([
    [1, 1],
    [0.5, 0.5],
    ['500ms', 500],
    ['1.5s', 1_500],
    ['5m', 300_000],
    ['1h', 3_600_000],
    ['7d', 604_800_000]
  ])('%s is %i ms', (text, ms) => {
    expect(durationMs(text, 'ttl')).toBe(ms)
  })

  it.each([
    0,
    '0s',
    -1,
    '-1s',
    Number.NaN,
    Number.POSITIVE_INFINITY,
    '',
    '5',
    's',
    '5 m',
    '5M',
    '1h30m',
    '1e3s',
    null,
    undefined,
    true,
    {},
    [],
    5n,
    new Temporal.Duration(),
    Temporal.Duration.from('-PT1S'),
    new Temporal.Instant(5n),
    'forever'
  ])('%s is refused, with what to write instead', value => {
    const { code, message } = refusalOf(() => durationMs(value, 'ttl of cache'))
    expect(code).toBe('ERR_MESH_OPTION')
    expect(message).toMatch(
      /^Expected ttl of cache to be a duration above 0, got .+ Write milliseconds or a string like '500ms'/
    )
  })

  it('may be 0 where 0 means something', () => {
    expect(durationMs(0, 'negativeTtl', 'zero')).toBe(0)
    expect(durationMs('0ms', 'negativeTtl', 'zero')).toBe(0)
    expect(() => durationMs(-1, 'negativeTtl', 'zero')).toThrow('of 0 or more')
  })

  it("a ttl may be 'forever'", () => {
    expect(ttlMs('forever', 'ttl')).toBe(Number.POSITIVE_INFINITY)
    expect(() => ttlMs('always', 'ttl')).toThrow("Expected ttl to be a duration above 0, or 'forever', got 'always'")
  })
})

describe.each([
  ['the core', durationMs],
  ['an integration', durationMsOf]
])('a Temporal.Duration in an option of %s', (_, msOf) => {
  it.each([
    ['PT1H30M', 5_400_000],
    ['PT0.0005S', 0.5],
    ['P2W1DT1S', 15 * 86_400_000 + 1_000]
  ])('%s is %d ms', (text, ms) => {
    expect(msOf(Temporal.Duration.from(text), 'ttl')).toBe(ms)
  })

  it.each(['P1M', 'P1Y'])('%s is refused, with the reason', text => {
    const { code, message } = refusalOf(() => msOf(Temporal.Duration.from(text), 'ttl'))
    expect(code).toBe('ERR_MESH_OPTION')
    expect(message).toContain(`Expected ttl to be a duration without months or years, got ${text}`)
    expect(message).toContain('Their length varies')
  })
})

describe('timestamps', () => {
  const instant = new Temporal.Instant(5_000_001n)

  it.each([5, instant, instant.toZonedDateTimeISO('Asia/Tokyo')])('%s is 5 ms after 1970 began', given => {
    expect(timestampMs(given, 'expiresAt')).toBe(5)
  })

  it('need a time zone', () => {
    expect(() => timestampMs(new Temporal.PlainDate(2027, 1, 8), 'expiresAt')).toThrow(
      /got 2027-01-08 \(Temporal.PlainDate\).*add a time zone/
    )
  })
})

describe('sizes', () => {
  it.each([
    [1, 1],
    ['1b', 1],
    ['64kb', 65_536],
    ['1.5kb', 1_536],
    ['2mb', 2_097_152],
    ['1gb', 1_073_741_824]
  ])('%s is %i bytes', (text, bytes) => {
    expect(byteCount(text, 'memory')).toBe(bytes)
  })

  it.each([0, '0kb', 0.5, -1, '1tb', '1KB', Number.NaN, null, {}])('%s is refused', value => {
    expect(() => byteCount(value, 'memory')).toThrow(
      /^Expected memory to be a size above 0, got .+ Write bytes or a string like/
    )
  })
})
