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

/** All codes. A test compares them with the table of errors in the README. */
export const ERROR_CODES = {
  ERR_MESH_OPTION: {
    when: 'An option or argument is missing, unknown or of the wrong type.',
    retryable: false,
    todo: 'Correct the call; the message has the line to write.'
  },
  ERR_MESH_KEY: {
    when: 'A key is not a string or an array of strings, numbers and booleans, is empty, or is over 8,000 bytes.',
    retryable: false,
    todo: 'Build the key from the ids that name the entry; hash a long one.'
  },
  ERR_MESH_VALUE: {
    when: 'A value would not survive encoding (undefined, a function, a promise, a class instance, a cycle, a key `__proto__`, half a surrogate pair), stored bytes cannot be decoded or decompressed, a counter would leave the range of exact numbers, or a command of `apply` does not suit the value or its arguments.',
    retryable: false,
    todo: 'Store plain data, or give the cache a codec; the message has the path.'
  },
  ERR_MESH_VALUE_TOO_LARGE: {
    when: 'A value is larger than maxValueBytes before compression, or larger than all that its primary may hold of the cache; or a message of a topic is over 16 MiB.',
    retryable: false,
    todo: 'Raise the limit that the message names, or cache something smaller.'
  },
  ERR_MESH_REDEFINED: {
    when: 'A mesh of this name runs in this process already, or a cache or counter is declared again differently.',
    retryable: false,
    todo: 'Declare it once; `sharedMesh` gives the mesh there is.'
  },
  ERR_MESH_LOAD: {
    when: 'The loader failed; `cause` tells how, the same in whichever process it ran.',
    retryable: true,
    todo: 'Look at `cause`.'
  },
  ERR_MESH_LOAD_TIMEOUT: {
    when: 'The loader did not settle within loadTimeout and was aborted.',
    retryable: true,
    todo: 'Raise loadTimeout, or make the loader honour its signal.'
  },
  ERR_MESH_BACKOFF: {
    when: 'The last load of this key failed, or the origin keeps failing, and it is left alone for a moment; nothing was loaded.',
    retryable: true,
    todo: 'Try again later; staleIfError answers with what was there before.'
  },
  ERR_MESH_WRITER: {
    when: "The cache's `writer` failed or did not settle within writerTimeout or the `timeout` of the call; `cause` tells how. The cache holds no value of the key. With `outcome: 'unknown'` the origin may have it.",
    retryable: true,
    todo: 'Look at `cause`.'
  },
  ERR_MESH_TIMEOUT: {
    when: "No answer from the mesh within the time of the call. With `outcome: 'unknown'` a change may have been made.",
    retryable: true,
    todo: 'Try again. An add or a comparison whose outcome is unknown is not retryable: read first.'
  },
  ERR_MESH_OVERLOADED: {
    when: 'A queue is at its cap; nothing was done.',
    retryable: true,
    todo: 'Slow down, then try again.'
  },
  ERR_MESH_UNAVAILABLE: {
    when: 'No member that could answer is reachable, or none that may know what the change depends on; a change was not made.',
    retryable: true,
    todo: 'Try again. If the cache has a loader, `get` does not fail like this.'
  },
  ERR_MESH_BACKUPS: {
    when: "The primary of the key has made the change, and fewer backups have it than the call waits for: `written`, `acked`, `wanted`, `missing`. From `waitForBackups` with `outcome: 'unknown'`: a member that accepted changes has departed. From `waitForBackups` with `regions: true`, `missing` names the regions that have not heard of the changes.",
    retryable: true,
    todo: 'The change stays and is copied when that is possible: wait with `waitForBackups`, read it, or ask for fewer by `backupAcks`. Make a delete again. An add or a comparison has been made and is not retryable.'
  },
  ERR_MESH_MIN_MEMBERS: {
    when: 'Fewer members are here than `minMembers`, as on the smaller side of a split; nothing was done.',
    retryable: true,
    todo: 'Try again when the others are back, or answer without the cache; a smaller minMembers serves alone.'
  },
  ERR_MESH_CONFLICT: {
    when: 'Others changed the key each time that update tried, were writing it to the origin all the time, or the cache did not keep the loaded row; nothing was changed.',
    retryable: true,
    todo: 'Try again, or spread what so many change over several keys or a counter.'
  },
  ERR_MESH_LOCK_TIMEOUT: {
    when: '`using` did not get its lock within `wait`, and has not run the work. If a fault of the mesh was the reason, `cause` has it.',
    retryable: true,
    todo: 'Try again, raise `wait`, or hold the lock more briefly.'
  },
  ERR_MESH_LOCK_LOST: {
    when: 'The reason of the `signal` of a lock whose lease has ended before its release. Another process may hold the lock.',
    retryable: true,
    todo: 'Stop the work, and take the lock again. Raise `ttl` if the process blocks for that long.'
  },
  ERR_MESH_PARTIAL: {
    when: 'A part failed: of a batch some keys, of a clear or of tags some members. `values` has what succeeded, `errors` the failures by position.',
    retryable: false,
    todo: 'Look at `errors`; of members it is retryable.'
  },
  ERR_MESH_SECRET: {
    when: 'An address to listen on or to dial is not loopback and there is no secret, or the secret is too short.',
    retryable: false,
    todo: 'Give every member the same secret: openssl rand -base64 32'
  },
  ERR_MESH_LISTEN: {
    when: 'The address cannot be listened on or announced, or a start finds no free file descriptor.',
    retryable: false,
    todo: 'Give another port or a range, announce one address, or raise the limit of open files.'
  },
  ERR_MESH_LEFT: {
    when: 'This member has left the mesh.',
    retryable: false,
    todo: 'Create a new one to go on.'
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
  /** Set if the change may have been made. Without it, the failed change was not made. */
  readonly outcome?: 'unknown'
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
  return typeof value === 'object' ? `an object (${value.constructor?.name ?? 'no prototype'})` : `a ${typeof value}`
}
