import { runInNewContext } from 'node:vm'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { ClassTable } from '../../../../lib/base/codec/classes.ts'
import { codecWith, defaultCodec, freeze, Undecodable } from '../../../../lib/base/codec/values.ts'
import { TEMPORAL_VALUES } from '../../../support/temporal.ts'

const AT = { cache: 'orders', key: 's42' }

function roundTrip<T>(value: T): T {
  return defaultCodec.decode(defaultCodec.encode(value, AT), AT) as T
}

/** The type, the text, and the fields that the text leaves out or rounds. */
function stateOf(value: object): unknown[] {
  const fields = ['epochNanoseconds', 'milliseconds', 'microseconds', 'nanoseconds']
  return [value.constructor, String(value), ...fields.map(name => Reflect.get(value, name))]
}

describe('a value of Temporal', () => {
  it.each<[string, object]>([
    ...Object.entries(TEMPORAL_VALUES),
    ['the earliest Instant', new Temporal.Instant(-864n * 10n ** 19n)],
    ['the earliest PlainDate', new Temporal.PlainDate(-271_821, 4, 19)],
    ['the repeated hour of autumn', Temporal.ZonedDateTime.from('2026-10-25T02:30+01:00[Europe/Berlin]')],
    ['an offset with seconds', new Temporal.ZonedDateTime(0n, 'Africa/Monrovia')],
    ['a huge negative Duration', Temporal.Duration.from({ nanoseconds: -1e24 })]
  ])('comes back equal: %s', (_, value) => {
    expect(stateOf(roundTrip(value))).toEqual(stateOf(value))
    expect(roundTrip({ list: [value] }).list.map(stateOf)).toEqual([stateOf(value)])
  })

  it('may be of another realm', () => {
    expect(stateOf(roundTrip(runInNewContext('new Temporal.Instant(5n)')))).toEqual(stateOf(new Temporal.Instant(5n)))
  })

  it('is refused as a subclass or a polyfill, which would come back as another class', () => {
    class Deadline extends Temporal.Instant {}
    class Instant {
      get [Symbol.toStringTag](): string {
        return 'Temporal.Instant'
      }
    }
    expect(() => roundTrip(new Deadline(5n))).toThrow('value is a Deadline: add its class')
    expect(() => roundTrip(new Instant())).toThrow('value is an Instant: add its class')
  })

  it('is frozen and shared, because it cannot change', () => {
    const row = roundTrip(TEMPORAL_VALUES)
    expect(freeze(row)).toBe(true)
    expect(Object.values(row).every(Object.isFrozen)).toBe(true)
  })

  it('is compared when a declared class is rebuilt from its string', () => {
    class Stamp {
      readonly at: Temporal.Instant
      constructor(text: string) {
        this.at = Temporal.Instant.from(text)
      }
      toJSON(): string {
        return this.at.toString({ smallestUnit: 'second' })
      }
    }
    const codec = codecWith(new ClassTable({ Stamp }))
    expect(codec.decode(codec.encode(new Stamp('2026-01-01T00:00:00Z'), AT), AT)).toBeInstanceOf(Stamp)
    expect(() => codec.encode(new Stamp('2026-01-01T00:00:00.5Z'), AT)).toThrow('would not come back equal')
  })

  it('cannot be read in a runtime without Temporal, and the error says so', () => {
    const bytes = defaultCodec.encode(TEMPORAL_VALUES.Instant, AT)
    vi.stubGlobal('Temporal', undefined)
    onTestFinished(() => void vi.unstubAllGlobals())
    expect(() => defaultCodec.decode(bytes, AT)).toThrow(Undecodable)
    expect(() => defaultCodec.decode(bytes, AT)).toThrow('it has a Temporal.Instant; this runtime has no Temporal')
    expect(() => defaultCodec.encode(TEMPORAL_VALUES.Instant, AT)).toThrow('value is an Instant')
  })
})
