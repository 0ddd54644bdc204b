/**
 * Ignores `ERR_MESH_BACKUPS`: the primary has stored the value, and only a backup is late or out of memory. That is no
 * reason to fail a request.
 */
import { isMeshError } from '../../index.ts'

export function unlessWritten(error: unknown): void {
  if (!isMeshError(error, 'ERR_MESH_BACKUPS')) throw error
}
