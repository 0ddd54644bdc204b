/**
 * A plugin that bundles msgpackr into the package.
 *
 * As a dependency, msgpackr would bring a native addon for its decoder, and the install script of that addon makes
 * `pnpm add` fail. A private copy is also out of reach of the extensions that an application registers with msgpackr.
 */
import { join } from 'node:path'

export const MSGPACKR = join(import.meta.dirname, '..', 'node_modules', 'msgpackr')

export const bundledEncoder = {
  name: 'bundled encoder',
  // The entry for Node would look for the addon.
  resolveId: id => (id === 'msgpackr' ? join(MSGPACKR, 'index.js') : null)
}
