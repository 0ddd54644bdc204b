/** The value is stored, and only its copy is late or does not fit in memory. That is no reason to fail a request. */
import { isMeshError } from '../../index.ts'

export function unlessWritten(error: unknown): void {
  if (!isMeshError(error, 'ERR_MESH_BACKUPS')) throw error
}
