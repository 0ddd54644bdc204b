/** Fast ways to read, make and compare the short strings that each call has: keys, namespaces and member ids. */

const { charCodeAt } = String.prototype
const { fromCharCode } = String

/**
 * `ioredis` has a class that extends `String`. Once it is loaded, V8 looks up `text.charCodeAt` anew at each call, in the
 * whole process. A function that was looked up once is still inlined.
 */
export function codeUnitAt(text: string, index: number): number {
  return charCodeAt.call(text, index)
}

/** Up to this length, a loop is faster than a call into Node. */
const SHORT_UNITS_MAX = 32
/** The arguments of `fromCharCode`: one list for each length, which all calls share. */
const UNITS = Array.from({ length: SHORT_UNITS_MAX + 1 }, (_, length) => Array.from({ length }, () => 0))

/** Decodes a few ASCII bytes to a string. Undefined for all other bytes, which need a decoder. */
export function shortAscii(bytes: Uint8Array, from: number, length: number): string | undefined {
  if (length > SHORT_UNITS_MAX) return undefined
  const units = UNITS[length] as number[]
  for (let i = 0; i < length; i++) {
    const unit = bytes[from + i] as number
    if (unit > 0x7f) return undefined
    units[i] = unit
  }
  return fromCharCode(...units)
}

/**
 * Returns the internalized copy of the string, which V8 uses for property names. V8 compares such strings by address,
 * and all others by content. That matters because a call looks up its namespace and its peer in a dozen maps.
 */
export function interned(text: string): string {
  return Object.keys({ __proto__: null, [text]: 0 })[0] as string
}
