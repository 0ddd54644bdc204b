/**
 * Refuses a version of Node that is too old. npm only warns of `engines`, and the first sign would otherwise be a
 * `TypeError` from deep inside this package.
 */

/** Tests for a feature of Node.js 26, because Bun and Deno report versions of Node that say little about them. */
export function checkRuntime(): void {
  if (!('getOrInsert' in Map.prototype))
    throw new Error(`cachemesh needs Node.js 26 or later, but this is ${process.version}: install a newer version.`)
}
