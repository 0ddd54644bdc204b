import * as fc from 'fast-check'

/** As many values as a property asks for, such as one coin flip for each member. */
export function endless<T>(value: fc.Arbitrary<T>): fc.Arbitrary<Iterator<T, undefined>> {
  return fc.iterator(value, { minLength: Number.POSITIVE_INFINITY })
}
