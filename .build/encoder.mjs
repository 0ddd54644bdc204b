/**
 * Plugins that bundle the encoder of msgpackr into the package.
 *
 * As a dependency, msgpackr would bring a native addon for its decoder, and the install script of that addon makes
 * `pnpm add` fail. A private copy is also out of reach of the extensions that an application registers with msgpackr.
 */
import { join } from 'node:path'
import { replaceText } from './replace.mjs'

export const MSGPACKR = join(import.meta.dirname, '..', 'node_modules', 'msgpackr')

/**
 * `Packr` extends `Unpackr`, and needs its constructor and a few constants. Only these two parts refer to the rest of the
 * decoder, so the bundler drops it with them.
 */
const DECODING_METHODS = /^\tunpack\(source, options\) \{[\s\S]*?(?=^\})/gm
const EXTENSION_READERS = /^currentExtensions\[(?:.*\{\n[\s\S]*?^\})?.*/gm

const DECODER = /msgpackr[\\/]unpack\.js$/

export const bundledEncoder = [
  replaceText({ name: 'no decoding methods', modules: DECODER, pattern: DECODING_METHODS, replacement: '' }),
  replaceText({ name: 'no extension readers', modules: DECODER, pattern: EXTENSION_READERS, replacement: '' })
]
