/** Two corrections of the way in which Vitest compares values. */
import { expect } from 'vitest'

/** `toEqual` compares bytes one by one, and that took most of the time of some tests. */
function equalBytes(a: unknown, b: unknown): boolean | undefined {
  return a instanceof Uint8Array && b instanceof Uint8Array && a.constructor === b.constructor
    ? Buffer.compare(a, b) === 0
    : undefined
}

/** `toMatchObject` takes a pattern for an object without fields, which matches everything. */
function refusePattern(actual: unknown, expected: unknown): undefined {
  if (expected instanceof RegExp && !(actual instanceof RegExp))
    throw new TypeError(`Expected a value to compare with, got the pattern ${expected}. Use expect.stringMatching.`)
}

expect.addEqualityTesters([equalBytes, refusePattern])
