import { isMeshError, type MeshError } from '../../lib/base/errors.ts'

/** The error with which the mesh refuses a call. The test fails if the call succeeds, or throws anything else. */
export function refusalOf(call: () => unknown): MeshError {
  try {
    call()
  } catch (error) {
    if (isMeshError(error)) return error
    throw error
  }
  throw new Error('expected an error')
}
