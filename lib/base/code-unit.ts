/**
 * The code units of a text, for loops over keys.
 *
 * `ioredis` has a class that extends `String`. Once it is loaded, V8 looks up `text.charCodeAt` anew at each call, in the
 * whole process. A function that was looked up once is still inlined.
 */
const { charCodeAt } = String.prototype

export function codeUnitAt(text: string, index: number): number {
  return charCodeAt.call(text, index)
}
