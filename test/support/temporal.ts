/** Values of `Temporal` for tests. They have no properties, so `toEqual` is not a safe way to compare them. */

const zoned = new Temporal.ZonedDateTime(1_000_000_000_123_456_789n, 'Europe/Berlin', 'hebrew')

/** One value of each type, with the parts that a careless codec would lose. */
export const TEMPORAL_VALUES = {
  Instant: zoned.toInstant(),
  ZonedDateTime: zoned,
  Duration: new Temporal.Duration(1, 2, 3, 4, 5, 6, 7, 1_500, 2_500, 3_500),
  PlainDate: zoned.toPlainDate(),
  PlainTime: zoned.toPlainTime(),
  PlainDateTime: zoned.toPlainDateTime(),
  PlainYearMonth: zoned.toPlainDate().toPlainYearMonth(),
  PlainMonthDay: zoned.toPlainDate().toPlainMonthDay()
}
