/** The value is stored, and only its copy is late or has no room. That is no reason to fail a request. */
import { isMeshError } from '../../index.ts'

export function unlessWritten(error: unknown): void {
  if (!isMeshError(error, 'ERR_MESH_BACKUPS')) throw error
}
