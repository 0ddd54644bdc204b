/**
 * Exceptions of Nest on their way to callers in other processes. The mesh sends no instances of classes, but Nest needs
 * the class to answer with the right status.
 *
 * An exception like 404 is an answer to the client, and no failure of the origin. So the load that has thrown it returns
 * an `Answer`, and the mesh stores nothing. All other exceptions are failures, and travel as errors.
 */
// Nest knows an exception by its class, so types alone would not do.
import { HttpException } from '@nestjs/common'

/** Its fields have unusual names, so that the error of an HTTP client cannot pass for it. */
interface PortableException {
  readonly nestStatus: number
  /** As JSON. */
  readonly nestBody: string
}

/** No data from outside can pass for an answer, because JSON has no Map. */
type Answer = ReadonlyMap<typeof ANSWER, PortableException>
const ANSWER = 'HttpException'
const FAILURES_FROM = 500
/** The mesh cuts longer fields of an error. A longer body is left out, and the message takes its place. */
const BODY_UNITS_MAX = 2_000
/** It fits into a body, even if each unit needs six in JSON. */
const MESSAGE_UNITS_MAX = 300

/** Undefined for a failure. */
export function answerOf(error: unknown): Answer | undefined {
  if (!(error instanceof HttpException) || error.getStatus() >= FAILURES_FROM) return undefined
  return new Map([[ANSWER, { nestStatus: error.getStatus(), nestBody: bodyOf(error) }]])
}

export function isAnswer(value: unknown): value is Answer {
  return value instanceof Map && value.has(ANSWER)
}

export function exceptionOf(answer: Answer): HttpException {
  return rebuilt(answer.get(ANSWER) as PortableException)
}

/** An error whose fields have all that other callers need. */
export function portable(error: unknown): unknown {
  if (!(error instanceof HttpException)) return error
  const body = bodyOf(error)
  const nestBody = body.length > BODY_UNITS_MAX ? JSON.stringify(error.message.slice(0, MESSAGE_UNITS_MAX)) : body
  return Object.assign(new Error(error.message, { cause: error }), { nestStatus: error.getStatus(), nestBody })
}

/** The error of a function that has run for another caller. */
export function thrownElsewhere(error: Error): unknown {
  const cause = error.cause as (Error & Partial<PortableException>) | undefined
  if (cause?.nestStatus === undefined) return cause ?? error
  return rebuilt(cause as PortableException, cause.cause)
}

function rebuilt({ nestStatus, nestBody }: PortableException, cause?: unknown): HttpException {
  return new HttpException(JSON.parse(nestBody), nestStatus, { cause })
}

function bodyOf(exception: HttpException): string {
  return JSON.stringify(exception.getResponse() ?? exception.message)
}
