/**
 * Rejects unknown options of a discovery source. With a misspelt option, a member would silently look in the wrong
 * place.
 */
import { MeshError, refuse } from '../../base/errors.ts'

/** `where` names the call, and `example` is a correct one. */
export function checkOptionNames(o: unknown, known: readonly string[], where: string, example: string): void {
  if (typeof o !== 'object' || o === null) refuse(`the options of ${where}`, 'an object', o, `Write ${example}.`)
  const unknown = Object.keys(o).find(option => !known.includes(option))
  if (unknown !== undefined)
    throw new MeshError('ERR_MESH_OPTION', `Unknown option '${unknown}' of ${where}. Known are ${known.join(', ')}.`)
}
