/** `toEqual` compares bytes one by one, and that took most of the time of some tests. */
import { expect } from 'vitest'

expect.addEqualityTesters([
  (a: unknown, b: unknown) =>
    a instanceof Uint8Array && b instanceof Uint8Array && a.constructor === b.constructor
      ? Buffer.compare(a, b) === 0
      : undefined
])
