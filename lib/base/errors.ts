/**
 * All errors that a caller can get.
 *
 * An error has a stable `code` to branch on. Its message says what was expected, what was given and what to do. It
 * contains no cached value and no secret, because messages end up in logs. It is one line, whatever a key contains.
 */
import { printable } from './printable.ts'

interface ErrorMeaning {
  readonly when: string
  /** True if the same call may succeed when it is made again. */
  readonly retryable: boolean
  readonly todo: string
}

/** All codes. The table in `docs/reference/errors.md` is generated from them. */
export const ERROR_CODES = {
  ERR_MESH_OPTION: {
    when: 'An option or argument is missing, unknown or of the wrong type, or Node.js is too old.',
    retryable: false,
    todo: 'Correct the call. The message shows what to write.'
  },
  ERR_MESH_KEY: {
    when: 'A key is empty, is over 8,000 bytes, or is neither a string nor an array of strings, numbers and booleans.',
    retryable: false,
    todo: 'Build the key from the ids that identify the entry, and hash it if it is long.'
  },
  ERR_MESH_VALUE: {
    when: 'A value would not survive encoding (undefined, a function, a promise, an instance of an undeclared class, a cycle, more than 256 levels of nesting). Also used if stored bytes cannot be decoded or decompressed, a counter would leave the range of exact numbers, or an `apply` command does not fit the value or its arguments.',
    retryable: false,
    todo: 'Add the class to the option `classes`, or store plain data. The message has the path to the offending part.'
  },
  ERR_MESH_VALUE_TOO_LARGE: {
    when: 'A value exceeds `maxValueBytes` before compression, or all the memory that its primary may use for the cache. Also used for a topic message of over 16 MiB.',
    retryable: false,
    todo: 'Raise the limit that the message names, or cache something smaller.'
  },
  ERR_MESH_REDEFINED: {
    when: 'A mesh of this name is already running in this process, or a cache or counter is declared again with different options.',
    retryable: false,
    todo: 'Declare it only once, or restart the process after an edit. `sharedMesh` returns the existing mesh.'
  },
  ERR_MESH_LOAD: {
    when: 'The loader failed. `cause` describes its error, in the same form whichever process ran the loader. `member` is the id of that process, and `status` and `statusCode` are those of the cause. [Expected errors](../concepts/loading.md#expected-errors) are not wrapped.',
    retryable: true,
    todo: 'Check `cause`.'
  },
  ERR_MESH_LOAD_TIMEOUT: {
    when: 'The loader did not settle within `loadTimeout`, and was aborted.',
    retryable: true,
    todo: 'Raise `loadTimeout`, or make the loader honour its `signal`.'
  },
  ERR_MESH_BACKOFF: {
    when: 'The loader was not called, because the last load of this key failed or the origin keeps failing, and cachemesh is backing off.',
    retryable: true,
    todo: 'Retry later. With `staleIfError`, callers get the previous value instead.'
  },
  ERR_MESH_WRITER: {
    when: "The cache's `writer` failed, or did not settle within `writerTimeout` or the call's `timeout`. The cache holds no value for the key. With `outcome: 'unknown'`, the write may have reached the origin.",
    retryable: true,
    todo: 'Check `cause`.'
  },
  ERR_MESH_TIMEOUT: {
    when: "The mesh did not answer within the call's timeout. With `outcome: 'unknown'`, the write may have been applied.",
    retryable: true,
    todo: 'Retry. An `add` or a compare-and-set whose outcome is unknown is not retryable: read the value first.'
  },
  ERR_MESH_OVERLOADED: {
    when: 'A queue is full. The call had no effect.',
    retryable: true,
    todo: 'Slow down, and then retry.'
  },
  ERR_MESH_UNAVAILABLE: {
    when: 'No member that could answer is reachable, or none that may have the value on which the write depends. A write was not applied.',
    retryable: true,
    todo: 'Retry. If the cache has a loader, `get` does not fail in this way.'
  },
  ERR_MESH_BACKUPS: {
    when: "The key's primary has applied the write, but too few backups have confirmed it; see `written`, `acked`, `wanted` and `missing`. If `waitForBackups` fails with `outcome: 'unknown'`, a member that had accepted writes has departed. If it was called with `regions: true`, `missing` names the regions that have not received the changes.",
    retryable: true,
    todo: 'The write stays in place, and is replicated when possible. Wait with `waitForBackups`, read the value, or lower `backupAcks`. Repeat a `delete`. An `add` or a compare-and-set has been applied, and is not retryable.'
  },
  ERR_MESH_NO_QUORUM: {
    when: 'This process has no quorum (`witness` or `minMembers`), for example on the smaller side of a [split](../concepts/splits.md). The call had no effect. Reads with a loader do not fail in this way.',
    retryable: true,
    todo: 'Retry when the other members are back, or in another process. `health()` names the members that are missing.'
  },
  ERR_MESH_CONFLICT: {
    when: 'Other writes won every attempt of an `update`, other callers kept writing the key to the origin, or the cache did not keep the loaded row. Nothing was changed.',
    retryable: true,
    todo: 'Retry, or spread a heavily contended value over several keys, or use a counter.'
  },
  ERR_MESH_LOCK_TIMEOUT: {
    when: '`using` did not get its lock within `wait`, and has not run the work. If a fault of the mesh was the reason, it is in `cause`.',
    retryable: true,
    todo: 'Retry, raise `wait`, or hold the lock for less time.'
  },
  ERR_MESH_LOCK_LOST: {
    when: "A lock's lease ended before it was released, and its `signal` was aborted with this error. Another process may hold the lock.",
    retryable: true,
    todo: 'Stop the work, and take the lock again. Raise `ttl` if the process blocks for that long.'
  },
  ERR_MESH_PARTIAL: {
    when: 'A batch failed for some keys, or some members did not confirm a clear or a tag invalidation. `values` has what succeeded, and `errors` has the failures by position.',
    retryable: false,
    todo: 'Check `errors`. If members failed to confirm, the error is retryable.'
  },
  ERR_MESH_SECRET: {
    when: 'The secret is too short, or there is no secret and an address to listen on or to dial is not a loopback address.',
    retryable: false,
    todo: 'Give every member the same secret. Generate one with `openssl rand -base64 32`.'
  },
  ERR_MESH_LISTEN: {
    when: 'The address cannot be listened on or announced, or no file descriptor is available at startup.',
    retryable: false,
    todo: 'Use another port or a port range, announce one address, or raise the limit on open files.'
  },
  ERR_MESH_LEFT: {
    when: 'This member has left the mesh.',
    retryable: false,
    todo: 'Call `createMesh` again to continue.'
  }
} as const satisfies Record<string, ErrorMeaning>

/** The `code` of a `MeshError`, such as `'ERR_MESH_TIMEOUT'`. */
export type ErrorCode = keyof typeof ERROR_CODES

/** Marks the errors of every copy of this package in the process. `instanceof` knows only those of its own copy. */
const BRAND = Symbol.for('cachemesh.error')

export interface ErrorDetail {
  readonly cache?: string | undefined
  readonly key?: string | undefined
  readonly member?: string | undefined
  readonly cause?: unknown
  readonly outcome?: 'unknown' | undefined
  /** Replaces the default of the code. An `add` with an unknown outcome, for example, must not be made again. */
  readonly retryable?: boolean | undefined
}

/** The base class of the errors of cachemesh. Use `isMeshError` and `code` to tell them apart. */
export class MeshError extends Error {
  /** Identifies the kind of error. Unlike the message, it is stable across releases. */
  readonly code: ErrorCode
  /** True if the same call may succeed when it is repeated. */
  readonly retryable: boolean
  /** The name of the cache, if the error concerns one. */
  readonly cache?: string
  /** The key, if the error concerns one. */
  readonly key?: string
  /** The id of the member, if the error concerns one. */
  readonly member?: string
  /**
   * Set if the write may have been applied. Without it, the write was not applied, unless the code is
   * `ERR_MESH_BACKUPS` or `ERR_MESH_PARTIAL`.
   */
  readonly outcome?: 'unknown'
  /** The HTTP status of the loader's error, if it has one. Express and Fastify then respond with it. */
  declare readonly status?: number
  /** The same, if the loader's error has it under this name. */
  declare readonly statusCode?: number
  readonly [BRAND] = true

  constructor(code: ErrorCode, message: string, detail: ErrorDetail = {}) {
    super(printable(message), detail.cause === undefined ? undefined : { cause: detail.cause })
    this.name = 'MeshError'
    this.code = code
    this.retryable = detail.retryable ?? ERROR_CODES[code].retryable
    if (detail.outcome !== undefined) this.outcome = detail.outcome
    if (detail.cache !== undefined) this.cache = detail.cache
    if (detail.key !== undefined) this.key = detail.key
    if (detail.member !== undefined) this.member = detail.member
  }
}

/**
 * A loader failed. `cause` is rebuilt, so it is the same in every process. It has the name, message, code and causes of
 * the error, and its fields that are strings, numbers or booleans.
 */
export class LoadError extends MeshError {
  /** A copy of the error that the loader threw. */
  declare readonly cause: Error & Record<string, unknown>

  constructor(message: string, cause: Error, detail: ErrorDetail = {}) {
    super('ERR_MESH_LOAD', message, { ...detail, cause })
    this.name = 'LoadError'
  }
}

/** The replicas that have a change, and those that lack it. */
export interface CopyState {
  /**
   * True if the primary of the key has the change. False if the member that took it has departed, and its copies are
   * unknown.
   */
  readonly written: boolean
  /** The number of backups that have the change, and the number that the caller waits for. */
  readonly acked: number
  readonly wanted: number
  /** The ids of the members that have not confirmed, or the names of regions. */
  readonly missing: readonly string[]
}

/** Fewer backups have a change than its caller waits for. If `written` is true, the change was made and stays. */
export class BackupsError extends MeshError implements CopyState {
  /** True if the primary has the change. False if the member that accepted it has departed. */
  readonly written: boolean
  /** The number of backups that have confirmed the change. */
  readonly acked: number
  /** The number of backups that the call waited for. */
  readonly wanted: number
  /** The ids of the members that have not confirmed, or the names of regions. */
  readonly missing: readonly string[]

  constructor(message: string, { written, acked, wanted, missing }: CopyState, detail: ErrorDetail = {}) {
    super('ERR_MESH_BACKUPS', message, detail)
    this.name = 'BackupsError'
    this.written = written
    this.acked = acked
    this.wanted = wanted
    this.missing = missing
  }
}

/**
 * A part of a batch failed. `values` has each result at its position, and `errors` has the failures by position. After
 * a `clear` or a change of a key filter, `values` are the members that have confirmed. Each error then names its
 * `member`.
 */
export class PartialError extends MeshError {
  /** The results, each at the position of its key. */
  readonly values: readonly unknown[]
  /** The failures, by position. */
  readonly errors: ReadonlyMap<number, Error>

  constructor(
    message: string,
    values: readonly unknown[],
    errors: ReadonlyMap<number, Error>,
    detail: ErrorDetail = {}
  ) {
    super('ERR_MESH_PARTIAL', message, detail)
    this.name = 'PartialError'
    this.values = values
    this.errors = errors
  }
}

/** The codes whose errors have more fields. */
interface ErrorClasses {
  ERR_MESH_LOAD: LoadError
  ERR_MESH_BACKUPS: BackupsError
  ERR_MESH_PARTIAL: PartialError
}

type ErrorWith<C extends ErrorCode> = C extends keyof ErrorClasses ? ErrorClasses[C] : MeshError & { readonly code: C }

/**
 * Checks whether a value is an error of cachemesh with this code, and narrows its type. Unlike `instanceof`, it also
 * recognizes errors from another copy of the package in the same process.
 *
 * @example
 * import { isMeshError } from 'cachemesh'
 *
 * try {
 *   await products.get('lamp')
 * } catch (error) {
 *   if (!isMeshError(error, 'ERR_MESH_LOAD')) throw error
 *   console.error('The database query failed:', error.cause.message)
 * }
 */
export function isMeshError<C extends ErrorCode>(error: unknown, code: C): error is ErrorWith<C>
/** Without a code, it accepts any error of cachemesh. */
export function isMeshError(error: unknown, code?: ErrorCode): error is MeshError
export function isMeshError(error: unknown, code?: ErrorCode): error is MeshError {
  if (typeof error !== 'object' || error === null || !(BRAND in error)) return false
  return code === undefined || (error as MeshError).code === code
}

/** Throws the error for a wrong option or argument. */
export function refuse(what: string, expected: string, value: unknown, advice: string, cache?: string): never {
  throw new MeshError('ERR_MESH_OPTION', `Expected ${what} to be ${expected}, got ${got(value)}. ${advice}`, { cache })
}

/** Describes a refused value for a message: its type, and the value itself if it is short and harmless. */
export function got(value: unknown): string {
  if (value === null || value === undefined) return `${value}`
  if (typeof value === 'string')
    return value.length <= 40 ? `'${value}' (string)` : `a string of ${value.length} characters`
  if (typeof value === 'number' || typeof value === 'boolean' || typeof value === 'bigint')
    return `${value} (${typeof value})`
  if (typeof value === 'function') return 'a function'
  if (Array.isArray(value)) return `an array of ${value.length}`
  const tag = Object.prototype.toString.call(value).slice(8, -1)
  if (tag.startsWith('Temporal.')) return `${value} (${tag})`
  return typeof value === 'object' ? `an object (${value.constructor?.name ?? 'no prototype'})` : `a ${typeof value}`
}
