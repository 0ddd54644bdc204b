/**
 * Refuses a version of Node that is too old. npm only warns of `engines`, and the first sign would otherwise be a
 * `TypeError` from deep inside this package.
 */
import { MeshError } from '../base/errors.ts'

/** Tests for a feature of Node.js 26, because Bun and Deno report versions of Node that say little about them. */
export function checkRuntime(): void {
  if (!('getOrInsert' in Map.prototype))
    throw new MeshError(
      'ERR_MESH_OPTION',
      `Node.js 26 or later is required for cachemesh, but this is ${process.version}.`
    )
}
