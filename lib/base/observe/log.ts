/**
 * Rate-limited logging for warnings that can occur in floods: about other members, their messages, and the origin.
 *
 * Lines with the same peer, type and kind of error are logged once a minute, unless a line sets a longer interval. A
 * peer that sends garbage all day thus neither fills the disk nor hides other lines. Suppressed lines are counted.
 *
 * A peer can change its id, and an unauthenticated one its address, so there is also a limit for each type across all
 * peers. Each type has its own budget: an unauthenticated peer that connects from a thousand addresses cannot hide that
 * the database is down. Gossip does not name its sender, so all gossip counts as one peer.
 */

import { type Clock, isDebugEnabled, type Logger } from '../ports/runtime.ts'
import type { PeerId } from '../ports/transport.ts'
import { printable } from '../printable.ts'
import { fieldOf, isObject } from '../thrown.ts'
import type { Stats } from './stats.ts'

export const QUIET_MS = 60_000
export const LINES_PER_TYPE_MAX = 16

export interface LogLine {
  /** The error, or a reason as text. Each text counts as its own kind of error. */
  readonly err: unknown
  /** The id of the peer, or its address if it has not proved an id. */
  readonly peer?: PeerId
  /** The type of the message, or the work that fails. */
  readonly type: string
  readonly code?: string
  /** How long repeats of this line are suppressed. */
  readonly quietMs?: number
}

type ThrottledLogDeps = { readonly clock: Clock; readonly log: Logger; readonly stats: Stats }

export class ThrottledLog {
  readonly #deps: ThrottledLogDeps
  /** The lines that were logged, and the time until which repeats of each are suppressed. */
  readonly #logged = new Map<string, { readonly type: string; readonly quietUntilMs: number }>()

  constructor(deps: ThrottledLogDeps) {
    this.#deps = deps
  }

  warn(line: LogLine, message: string): void {
    if (this.isDue(line)) this.#deps.log.warn(line, message)
  }

  error(line: LogLine, message: string): void {
    if (this.isDue(line)) this.#deps.log.error(line, message)
  }

  /** True if the line is to be logged now. It then counts as logged. */
  isDue({ err, peer, type, quietMs = QUIET_MS }: LogLine): boolean {
    const nowMs = this.#deps.clock.monotonic()
    for (const [key, { quietUntilMs }] of this.#logged) if (quietUntilMs <= nowMs) this.#logged.delete(key)
    // With the kind of error in the key, a bug is not hidden by another mistake of the same peer.
    const key = JSON.stringify([type, kindOf(err), peer])
    if (this.#logged.has(key) || this.#linesOf(type) >= LINES_PER_TYPE_MAX) {
      this.#deps.stats.logLinesWithheldTotal++
      return false
    }
    this.#logged.set(key, { type, quietUntilMs: nowMs + quietMs })
    return true
  }

  #linesOf(type: string): number {
    return [...this.#logged.values()].filter(line => line.type === type).length
  }
}

function kindOf(err: unknown): string {
  if (typeof err === 'string') return err
  if (!isObject(err)) return typeof err
  const kind = fieldOf(err, 'code') ?? fieldOf(err, 'name')
  return isObject(kind) ? typeof kind : String(kind)
}

/**
 * The log of a member, with one line for each message (`printable.ts`). Every warning goes to `onWarning` too, for
 * applications that do not watch the log.
 */
export function memberLog(log: Logger, onWarning: (warning: { code: string; message: string }) => void): Logger {
  return {
    isLevelEnabled: () => isDebugEnabled(log),
    debug: (o, message) => log.debug(o, printable(message)),
    info: (o, message) => log.info(o, printable(message)),
    error: (o, message) => log.error(o, printable(message)),
    warn: (o, text) => {
      const message = printable(text)
      log.warn(o, message)
      onWarning({ code: 'code' in o ? String(o.code) : 'CACHEMESH_WARNING', message })
    }
  }
}
