/**
 * Decides whether a second declaration of a cache or a counter may change its options.
 *
 * Usually it may not, because two parts of the application have probably chosen the same name. But a development server
 * evaluates a module again after each edit, so there the new options apply. An edit cannot be distinguished from a
 * clash of names, so a warning names both causes, once for each name.
 *
 * A declaration without a function keeps the previous one, because it may come from a module that only uses the cache.
 * After an edit that is a surprise, and for a `writer` or a `codec` a harmful one, so a warning says to restart.
 */

import { defaultCodec } from '../base/codec/values.ts'
import { MeshError } from '../base/errors.ts'
import type { Logger } from '../base/ports/runtime.ts'
import { ACKS_ALL } from '../cluster/rpc/fields.ts'
import type { CacheDefinition } from '../cluster/topology/cache-definition.ts'
import { fieldsByOption } from './cache-options.ts'

/** The options that hold functions, which a redeclaration may replace, as after a hot reload. */
const REPLACEABLE = new Set(['load', 'loadMany', 'writer', 'merge', 'tags', 'isExpectedError', 'codec', 'classes'])
const COMPARED = [...fieldsByOption()].filter(([option]) => !REPLACEABLE.has(option))

export class Redeclarations {
  readonly #log: Logger
  readonly #isDevelopment: boolean
  /** Limited by the number of caches and counters that a process may declare. */
  readonly #warned = new Set<string>()

  constructor(log: Logger, isDevelopment: boolean) {
    this.#log = log
    this.#isDevelopment = isDevelopment
  }

  /** Throws unless `now` may replace `was`. */
  check(was: CacheDefinition, now: CacheDefinition, kind: 'cache' | 'counter'): void {
    const change = changedOption(was, now)
    if (change !== undefined) this.#checkChange(was, now, kind, change)
    if (!this.#isDevelopment) return
    if (was.writer !== undefined && now.writer === undefined) this.#warnOfKept('writer', was.name)
    if (was.serializer !== defaultCodec && now.serializer === defaultCodec) this.#warnOfKept('codec', was.name)
  }

  #checkChange(was: CacheDefinition, now: CacheDefinition, kind: 'cache' | 'counter', change: string): void {
    const subject = `${kind} '${was.name}'`
    if (!this.#isDevelopment) {
      const message = `The ${subject} is declared already with another ${change}. Declare it once, or with equal options; only functions may be replaced. If you have edited the option, restart the process. With NODE_ENV=development, an edit applies without a restart.`
      throw new MeshError('ERR_MESH_REDEFINED', message, { cache: was.name })
    }
    // The queue is drained by the settings of the current declaration. Without any, its writes would be lost.
    if (was.writeBehind !== undefined && now.writeBehind === undefined) {
      const message = `The ${subject} is declared already with writeBehind, which cannot be turned off while writes may be queued. Restart the process.`
      throw new MeshError('ERR_MESH_REDEFINED', message, { cache: was.name })
    }
    this.#warnOnce(
      subject,
      { code: 'CACHEMESH_REDECLARED' },
      `the ${subject} is declared again with another ${change}, and the new options apply. After an edit, that is expected. But if two ${kind}s have this name, rename one: without NODE_ENV=development, the second declaration throws`
    )
  }

  #warnOfKept(option: 'writer' | 'codec', name: string): void {
    this.#warnOnce(
      `${option} of cache '${name}'`,
      { code: 'CACHEMESH_RESTART_NEEDED' },
      `the cache '${name}' is declared again without its ${option}, and the previous ${option} still applies. If you have removed it, restart the process. To use a cache that another module declares, write mesh.cache('${name}') without options`
    )
  }

  #warnOnce(subject: string, fields: { code: string }, message: string): void {
    if (this.#warned.has(subject)) return
    this.#warned.add(subject)
    this.#log.warn(fields, message)
  }
}

/** The first option that differs, with both values, as in `ttl (1000, now 2000)`. */
function changedOption(was: CacheDefinition, now: CacheDefinition): string | undefined {
  for (const [option, fields] of COMPARED) {
    const field = fields.find(field => formatField(was, field) !== formatField(now, field))
    if (field !== undefined) return `${option} (${formatField(was, field)}, now ${formatField(now, field)})`
  }
  return undefined
}

function formatField(definition: CacheDefinition, name: keyof CacheDefinition): string {
  const value = definition[name]
  if (name === 'backups' || name === 'keepsBackups') return definition.keepsBackups ? `${definition.backups}` : "'auto'"
  if (name === 'backupAcks' && value === ACKS_ALL) return "'all'"
  return typeof value === 'object' ? JSON.stringify(value) : String(value)
}
