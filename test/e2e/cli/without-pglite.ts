/** Each process that loads this module first runs as if the package PGlite were not installed. */
import { register } from 'node:module'

const HOOKS = `export async function resolve(name, context, next) {
  if (name !== '@electric-sql/pglite') return next(name, context)
  throw Object.assign(new Error('hidden by the test'), { code: 'ERR_MODULE_NOT_FOUND' })
}`

register(`data:text/javascript,${encodeURIComponent(HOOKS)}`)
