/** Each process that loads this module first runs as if the package PGlite were not installed. */
import { registerHooks } from 'node:module'

registerHooks({
  resolve(name, context, nextResolve) {
    if (name !== '@electric-sql/pglite') return nextResolve(name, context)
    throw Object.assign(new Error('hidden by the test'), { code: 'ERR_MODULE_NOT_FOUND' })
  }
})
