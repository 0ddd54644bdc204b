/**
 * Carries Nest's HTTP exceptions to callers in other processes. An error loses its class on the way through the mesh,
 * but Nest needs the class to respond with the right status.
 *
 * The loader therefore throws a plain error with the status and the body as fields, and the caller rebuilds the
 * exception from them.
 */
// Nest identifies an exception by its class, so this must be a value import.
import { HttpException } from '@nestjs/common'
import { isMeshError } from '../../index.ts'

/** Its fields have unusual names, so that the error of an HTTP client cannot pass for it. */
interface PortableException {
  readonly nestStatus: number
  /** As JSON. */
  readonly nestBody: string
}

const FAILURES_FROM = 500
/** The mesh truncates longer fields of an error. A longer body is therefore replaced by the message. */
const BODY_UNITS_MAX = 2_000
/** Keeps the message within `BODY_UNITS_MAX`, even if JSON escapes each character as six. */
const MESSAGE_UNITS_MAX = 300

/** The error that the loader throws in place of an exception. */
class PortableError extends Error implements PortableException {
  declare readonly cause: HttpException
  readonly nestStatus: number
  readonly nestBody: string

  constructor(exception: HttpException) {
    super(exception.message, { cause: exception })
    const body = bodyOf(exception)
    this.nestStatus = exception.getStatus()
    this.nestBody = body.length > BODY_UNITS_MAX ? JSON.stringify(exception.message.slice(0, MESSAGE_UNITS_MAX)) : body
  }
}

/** Wraps an `HttpException`, so that callers in other processes can rebuild it. */
export function portable(error: unknown): unknown {
  return error instanceof HttpException ? new PortableError(error) : error
}

/** Reverses `portable`. */
export function original(error: unknown): unknown {
  return error instanceof PortableError ? error.cause : error
}

/** An exception such as 404 is an answer to the client, and not a failure of the origin. */
export function isClientError(error: unknown): boolean {
  return error instanceof HttpException && error.getStatus() < FAILURES_FROM
}

/**
 * Restores the error of a function that ran for another caller. The mesh wraps such an error, unless it is expected.
 */
export function thrownElsewhere(error: Error): unknown {
  const copy = (isMeshError(error) ? error.cause : error) as (Error & Partial<PortableException>) | undefined
  if (copy?.nestStatus === undefined) return copy ?? error
  return rebuilt(copy as PortableException, copy.cause)
}

function rebuilt({ nestStatus, nestBody }: PortableException, cause: unknown): HttpException {
  return new HttpException(JSON.parse(nestBody), nestStatus, { cause })
}

function bodyOf(exception: HttpException): string {
  return JSON.stringify(exception.getResponse() ?? exception.message)
}
