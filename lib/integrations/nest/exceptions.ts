/**
 * Exceptions of Nest on their way to callers in other processes. The mesh sends no instances of classes, but Nest needs
 * the class to answer with the right status.
 *
 * So the loader throws a plain error that has the status and the body in its fields.
 */
// Nest knows an exception by its class, so types alone would not do.
import { HttpException } from '@nestjs/common'
import { isMeshError } from '../../index.ts'

/** Its fields have unusual names, so that the error of an HTTP client cannot pass for it. */
interface PortableException {
  readonly nestStatus: number
  /** As JSON. */
  readonly nestBody: string
}

const FAILURES_FROM = 500
/** The mesh cuts longer fields of an error. A longer body is left out, and the message takes its place. */
const BODY_UNITS_MAX = 2_000
/** It fits into a body, even if each unit needs six in JSON. */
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

/** An error whose fields have all that other callers need. */
export function portable(error: unknown): unknown {
  return error instanceof HttpException ? new PortableError(error) : error
}

/** What the application has thrown. */
export function original(error: unknown): unknown {
  return error instanceof PortableError ? error.cause : error
}

/** An exception such as 404 is an answer to the client, and not a failure of the origin. */
export function isClientError(error: unknown): boolean {
  return error instanceof HttpException && error.getStatus() < FAILURES_FROM
}

/** The error of a function that has run for another caller. The mesh wraps it, unless it is expected. */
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
