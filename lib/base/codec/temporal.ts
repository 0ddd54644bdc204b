/**
 * The eight types of `Temporal` as lists of primitives: the position of the type, followed by its state.
 *
 * The ISO string serves only for the plain types. That of a Duration turns 1,500 ms into 1 s and 500 ms, and that of a
 * ZonedDateTime is refused by a process with other rules for its time zone.
 *
 * Node may be built without `Temporal`, so nothing here may need it when the module loads.
 */

/** Members send the position in this list: append, never change. */
const TYPES = [
  'Instant',
  'ZonedDateTime',
  'Duration',
  'PlainDate',
  'PlainTime',
  'PlainDateTime',
  'PlainYearMonth',
  'PlainMonthDay'
] as const

type TemporalType = (typeof TYPES)[number]

const TYPE_BY_TAG: ReadonlyMap<unknown, TemporalType> = new Map(TYPES.map(type => [`Temporal.${type}`, type]))

/** Stored bytes contain a value of `Temporal`, and this runtime has none. */
export class MissingTemporal extends Error {}

/** True for the built-in types of any realm. False for subclasses and imported polyfills, which would not come back. */
export function isTemporal(value: object): boolean {
  const type = typeOf(value)
  if (type === undefined || typeof Temporal === 'undefined') return false
  // A built-in class has the same source text in every realm.
  return value.constructor === Temporal[type] || String(value.constructor) === String(Temporal[type])
}

/** Takes a value that `isTemporal` has accepted. */
export function temporalToParts(value: object): unknown[] {
  const type = typeOf(value) as TemporalType
  return [TYPES.indexOf(type), ...stateOf(value, type)]
}

export function temporalFromParts([position, ...state]: readonly unknown[]): object {
  const type = typeof position === 'number' ? TYPES[position] : undefined
  if (type === undefined) throw new TypeError('unknown type of Temporal')
  if (typeof Temporal === 'undefined') throw new MissingTemporal(`it has a Temporal.${type}`)
  if (type === 'Instant' || type === 'ZonedDateTime' || type === 'Duration')
    return Reflect.construct(Temporal[type], state)
  return Temporal[type].from(state[0] as string)
}

function typeOf(value: object): TemporalType | undefined {
  return TYPE_BY_TAG.get((value as { [Symbol.toStringTag]?: unknown })[Symbol.toStringTag])
}

/** The arguments of the constructor, or the ISO string of a plain type. */
function stateOf(value: object, type: TemporalType): unknown[] {
  switch (type) {
    case 'Instant':
      return [(value as Temporal.Instant).epochNanoseconds]
    case 'ZonedDateTime': {
      const { epochNanoseconds, timeZoneId, calendarId } = value as Temporal.ZonedDateTime
      return [epochNanoseconds, timeZoneId, calendarId]
    }
    case 'Duration': {
      const { years, months, weeks, days, hours, minutes, seconds, milliseconds, microseconds, nanoseconds } =
        value as Temporal.Duration
      return [years, months, weeks, days, hours, minutes, seconds, milliseconds, microseconds, nanoseconds]
    }
    default:
      return [value.toString()]
  }
}
