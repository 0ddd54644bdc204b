import * as fc from 'fast-check'
import { it } from 'vitest'
import { decodeFailure, encodeFailure, FAILURE_BYTES_MAX } from '../../lib/base/codec/errors.ts'

const anyValue = fc.anything({
  withBigInt: true,
  withDate: true,
  withMap: true,
  withNullPrototype: true,
  withSparseArray: true,
  key: fc.oneof(fc.string(), fc.constantFrom('__proto__', 'constructor', 'toString', 'code', 'cause', 'name', 'config'))
})
const thrown = fc.oneof(
  anyValue,
  fc.tuple(fc.string({ unit: 'binary' }), anyValue, anyValue).map(([message, cause, fields]) => {
    const error = new RangeError(message, { cause })
    if (typeof fields === 'object' && fields !== null)
      for (const name of Object.keys(fields))
        Object.defineProperty(error, name, { value: (fields as Record<string, unknown>)[name], enumerable: true })
    return error
  })
)

function isPlainError(error: unknown): boolean {
  return (
    error instanceof Error &&
    Object.getPrototypeOf(error) === Error.prototype &&
    typeof error.name === 'string' &&
    typeof error.message === 'string' &&
    `${error}`.length > 0 &&
    !Object.hasOwn(error, '__proto__') &&
    !Object.hasOwn(error, 'constructor') &&
    (error.cause === undefined || isPlainError(error.cause))
  )
}

it('encodes anything that a loader throws, within the size limit and always in the same way', {
  tags: ['long']
}, async () => {
  await fc.assert(
    fc.property(thrown, thrownValue => {
      const text = encodeFailure(thrownValue)
      const error = decodeFailure(text)
      return Buffer.byteLength(text) <= FAILURE_BYTES_MAX && isPlainError(error) && encodeFailure(thrownValue) === text
    }),
    { numRuns: 1000 }
  )
})
