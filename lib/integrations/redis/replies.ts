/**
 * The types of replies, and their encoding. RESP 3 has types of its own for null, maps and others, and RESP 2 sends
 * them as lists and strings.
 *
 * A reply is built as a string with one character for each byte. Node writes such a string as it is, so that a reply
 * needs no buffer of its own.
 */
import { isMeshError } from '../../index.ts'

/**
 * Errors are truncated to this length. They may quote an argument, and replacing millions of line ends takes seconds.
 */
const LINE_LENGTH_MAX = 8_192
/** A shorter string has too few pieces to be worth flattening. */
const FLAT_LENGTH_MIN = 32

/** A short string without a length, like `OK`. */
export class Status {
  readonly text: string
  readonly wire: string

  constructor(text: string) {
    this.text = text
    this.wire = lineOf(`+${text}`)
  }
}

/** A number with decimals. */
export class Score {
  readonly text: string

  constructor(text: string) {
    this.text = text
  }
}

/** Names with their values, or members with their scores. */
export class Pairs {
  readonly pairs: readonly (readonly Reply[])[]

  constructor(pairs: readonly (readonly Reply[])[]) {
    this.pairs = pairs
  }
}

/** Out-of-band data: Pub/Sub messages, and the confirmations of subscriptions. */
export class Push {
  readonly messages: readonly (readonly Reply[])[]

  constructor(messages: readonly (readonly Reply[])[]) {
    this.messages = messages
  }
}

/** A channel message whose text is not copied: the sockets of all subscribers send it from the same buffer. */
export class LargeMessage extends Push {
  /** The wire format of everything before the text. */
  readonly head: string
  readonly text: Uint8Array

  constructor(names: readonly Reply[], text: Uint8Array, protocol: Protocol) {
    super([[...names, text]])
    this.head = partsOf(`${pushSignOf(protocol)}${names.length + 1}`, names, protocol)
    this.text = text
  }
}

/** A reply that is encoded early, because it has to wait. Its objects would take many times as much memory. */
export class Written {
  readonly wire: string

  constructor(reply: Reply, protocol: Protocol) {
    const wire = wireOf(reply, protocol)
    // V8 keeps all pieces of a concatenated string. The round trip through a buffer flattens it.
    this.wire = wire.length < FLAT_LENGTH_MIN ? wire : Buffer.from(wire, 'latin1').toString('latin1')
  }
}

/** An error reply, worded as in Redis. Libraries use its first word as the error code. */
export class Refusal extends Error {}

/**
 * A refusal of something that Redis would do. Many libraries hide such an error or retry for ever, so the server logs
 * its reason. The reason contains no key and no value, and is the same each time.
 */
export class Unsupported extends Refusal {
  readonly reason: string

  constructor(message: string, reason = message.replace(/^[A-Z]+ /, '')) {
    super(message)
    this.reason = reason
  }
}

/**
 * Makes a client's word safe to log. Anything that does not look like a command name may be user data, and is hidden.
 */
export function loggable(word: string): string {
  return /^[A-Z][A-Z._-]{0,31}$/.test(word) ? word : '(unreadable)'
}

/** The refusals of `apply` for limits that are lower than those of Redis. */
const LIMIT_OF_APPLY = /^ERR (the value would be too large|string exceeds|a value may have|the reply has more)/

/** The first word tells libraries whether to try again. */
export function refusalOf(error: unknown): Refusal {
  if (error instanceof Refusal) return error
  if (!isMeshError(error)) {
    process.emitWarning(error as Error)
    return new Refusal('ERR internal error. The server log says more.')
  }
  // The cause of a refused command has the words of Redis.
  const cause = error.cause instanceof Error ? error.cause.message : ''
  if (/^[A-Z]+ /.test(cause)) return LIMIT_OF_APPLY.test(cause) ? new Unsupported(cause) : new Refusal(cause)
  if (error.code === 'ERR_MESH_VALUE_TOO_LARGE') return new Unsupported(`ERR ${error.message}`, 'a value is too large')
  if (error.code === 'ERR_MESH_BACKUPS') return new Refusal(`NOREPLICAS ${error.message}`)
  return new Refusal(`${error.retryable ? 'TRYAGAIN' : 'ERR'} ${error.message}`)
}

/** The keys may belong to several members. Redis Cluster has the same error code, and there hash tags are the remedy. */
export function severalKeys(what: string, advice = 'Use one key at a time.'): Unsupported {
  return new Unsupported(
    `CROSSSLOT cachemesh does not support ${what} with several keys, even with hash tags. ${advice}`
  )
}

export type Reply =
  | Status
  | Score
  | Pairs
  | Push
  | Written
  | Refusal
  | Uint8Array
  | string
  | number
  | bigint
  | null
  | readonly Reply[]
  | ReadonlySet<Reply>
  | ReadonlyMap<Reply, Reply>

export type Protocol = 2 | 3

export const OK = new Status('OK')
/** Null in place of a list. RESP 2 has a form of its own for it. */
export const NO_LIST: readonly Reply[] = []

/** The same reply in the types that RESP 2 has, and scripts too. */
export function plain(reply: Reply): Reply {
  if (reply instanceof Score) return reply.text
  if (reply instanceof Pairs) return flat(reply.pairs)
  if (reply instanceof Map) return flat(reply)
  return reply instanceof Set ? [...reply] : reply
}

/** `Array.prototype.flat` takes many times as long, and other clients wait meanwhile. */
function flat(lists: Iterable<readonly Reply[]>): Reply[] {
  const parts: Reply[] = []
  for (const list of lists) for (const part of list) parts.push(part)
  return parts
}

/** A longer reply would block the event loop, so it is replaced by an error before it is encoded. */
const REPLY_BYTES_MAX = 15 * 1024 ** 2
/** Estimated wire overhead of one part: its length prefix and line ends. */
const FRAME_BYTES = 16
/** Estimated heap overhead of one part that is not encoded yet. */
const PART_BYTES = 200

/** The same reply, or the refusal of one that is too long. `before` are the bytes of others in the same list. */
export function limited(reply: Reply, before = 0): Reply {
  if (before + bytesIn(reply) <= REPLY_BYTES_MAX) return reply
  return new Unsupported(`ERR the reply has more than ${REPLY_BYTES_MAX} bytes. Ask for fewer keys or parts.`)
}

/** About as many bytes as a client gets. */
export function bytesIn(reply: Reply): number {
  return sizeOf(reply, FRAME_BYTES)
}

/** About as many bytes as the reply takes in this process. */
export function memoryOf(reply: Reply): number {
  return sizeOf(reply, PART_BYTES)
}

function sizeOf(reply: Reply, partBytes: number): number {
  if (reply === null || typeof reply === 'number' || typeof reply === 'bigint') return FRAME_BYTES
  if (typeof reply === 'string' || reply instanceof Uint8Array) return reply.length + partBytes
  if (reply instanceof Status || reply instanceof Score) return reply.text.length + partBytes
  if (reply instanceof Written) return reply.wire.length
  if (reply instanceof Refusal) return reply.message.length + partBytes
  if (reply instanceof Pairs) return sizeOf(reply.pairs, partBytes)
  if (reply instanceof Push) return sizeOf(reply.messages, partBytes)
  let bytes = FRAME_BYTES
  for (const part of reply as Iterable<Reply>) bytes += sizeOf(part, partBytes)
  return bytes
}

/** The bytes of a reply, as a Latin-1 string. */
export function wireOf(reply: Reply, protocol: Protocol): string {
  if (typeof reply === 'number' || typeof reply === 'bigint') return `:${reply}\r\n`
  if (reply === null) return protocol === 2 ? '$-1\r\n' : '_\r\n'
  if (reply === NO_LIST) return protocol === 2 ? '*-1\r\n' : '_\r\n'
  if (typeof reply === 'string') return bulkOf(Buffer.from(reply))
  if (reply instanceof Uint8Array) return bulkOf(reply)
  if (reply instanceof Status || reply instanceof Written) return reply.wire
  if (reply instanceof Refusal) return lineOf(`-${reply.message}`)
  if (reply instanceof Push) {
    const sign = pushSignOf(protocol)
    return reply.messages.map(message => partsOf(`${sign}${message.length}`, message, protocol)).join('')
  }
  const simple = protocol === 2 ? plain(reply) : reply
  if (simple !== reply) return wireOf(simple, protocol)
  if (reply instanceof Score) return `,${reply.text}\r\n`
  if (reply instanceof Map) return partsOf(`%${reply.size}`, flat(reply), protocol)
  if (reply instanceof Set) return partsOf(`~${reply.size}`, [...reply], protocol)
  const list = (reply instanceof Pairs ? reply.pairs : reply) as readonly Reply[]
  return partsOf(`*${list.length}`, list, protocol)
}

function pushSignOf(protocol: Protocol): string {
  return protocol === 2 ? '*' : '>'
}

/** Replaces line ends, because a client would read what follows one as another reply. */
function lineOf(text: string): string {
  return `${Buffer.from(text.slice(0, LINE_LENGTH_MAX).replace(/[\r\n]/g, ' ')).toString('latin1')}\r\n`
}

function partsOf(opening: string, parts: readonly Reply[], protocol: Protocol): string {
  let wire = `${opening}\r\n`
  for (const part of parts) wire += wireOf(part, protocol)
  return wire
}

function bulkOf(bytes: Uint8Array): string {
  const buffer = bytes instanceof Buffer ? bytes : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length)
  return `$${buffer.length}\r\n${buffer.toString('latin1')}\r\n`
}
