/**
 * Runs commands on a stored value, or on one of this process.
 *
 *   bytes ─▶ decoded, or still here from the last command ─▶ command ─▶ edits ─▶ written behind the bytes
 *
 * So a small change of a large hash neither decodes nor encodes all of it.
 */

import { NO_BYTES } from '../../base/bytes.ts'
import { uncompressedLength } from '../../base/codec/compression.ts'
import type { Edit } from '../../base/codec/edits.ts'
import { grownBy, memoryOf, withHeadroom } from '../../base/codec/growing-value.ts'
import { beginEdits, defaultCodec, encodeEdited, encodeEdits, type ValueCodec } from '../../base/codec/values.ts'
import { isMeshError } from '../../base/errors.ts'
import { outcomeOf } from './commands.ts'
import {
  type Change,
  type CommandReply,
  type Held,
  type Lifetime,
  REPLY_BYTES_MAX,
  REPLY_TOO_LONG,
  Refusal,
  type Terms,
  VALUE_TOO_LARGE
} from './outcome.ts'
import { changeParts, copyOf, isEmpty, kindOf, mayGetTooLarge } from './parts.ts'
import { reorder } from './sorted-sets.ts'

/** A decoded value. Commands change it, so nobody else may hold it. */
export interface LiveValue {
  readonly value: unknown
  /** Its bytes, with free space for edits. Undefined if this member has not encoded the value. */
  readonly growing?: Uint8Array
}

/** The value before a command. */
interface HeldBytes {
  readonly bytes: Uint8Array
  /** Decodes the bytes, which may be compressed. */
  readonly codec: Pick<ValueCodec, 'decode'>
  readonly expiresAt: number
  /** The value as the last command has left it. */
  readonly live?: LiveValue | undefined
}

/** If a command changes only the lifetime, the bytes are the same object as before. */
export interface Written {
  readonly bytes: Uint8Array
  readonly lifetime: Lifetime
}

interface EncodedOutcome {
  readonly reply: Uint8Array
  /** In the words of Redis. Empty if the command was not refused. */
  readonly refusal: string
  readonly change?: undefined | 'delete' | Written
  /** The value for the next command. */
  readonly live?: LiveValue | undefined
  /** The bytes that were decoded and encoded. */
  readonly workedBytes: number
}

/**
 * The space for edits, as a share of the value. When it is used up, all of the value is encoded again. The space does
 * not count as memory of the cache, so only a value that has used it up gets more.
 */
const HEADROOM_SHARE = { first: 1 / 16, later: 1 / 2 } as const
const AT = { cache: 'commands', key: '' }
/** A refusal may quote an argument. */
const REFUSAL_LENGTH_MAX = 256

/** The value before a command. It is decoded on first access. */
class Before implements Held {
  readonly expiresAt: number
  readonly #bytes: Uint8Array
  readonly #codec: HeldBytes['codec']
  live: LiveValue | undefined
  decodedBytes = 0

  constructor({ bytes, codec, expiresAt, live }: HeldBytes) {
    this.expiresAt = expiresAt
    this.#bytes = bytes
    this.#codec = codec
    this.live = live
  }

  get value(): unknown {
    if (this.live === undefined) this.decodedBytes = uncompressedLength(this.#bytes)
    this.live ??= { value: this.#codec.decode(this.#bytes) }
    return this.live.value
  }
}

/** Runs a command on an encoded value. */
export function run(
  name: string,
  given: readonly Uint8Array[],
  held: HeldBytes | undefined,
  terms: Terms
): EncodedOutcome {
  const before = held && new Before(held)
  const heldBytes = held === undefined ? 0 : uncompressedLength(held.bytes)
  let mayBeEdited = false
  try {
    const { reply, change } = outcomeOf(name, given, before, terms)
    const bytes = defaultCodec.encode(reply, AT)
    if (bytes.length > REPLY_BYTES_MAX) throw new Refusal(REPLY_TOO_LONG)
    mayBeEdited = true
    const after =
      typeof change === 'object' ? written(change, held, before?.live, terms) : { change, live: before?.live }
    // A member with a higher limit may have written the value. It must still be able to shrink.
    const bytesMax = Math.max(terms.bytesMax, heldBytes)
    if (typeof after.change === 'object' && after.change.bytes.length > bytesMax) throw new Refusal(VALUE_TOO_LARGE)
    const workedBytes = (before?.decodedBytes ?? 0) + bytes.length + newBytesIn(after.change, held)
    return { reply: bytes, refusal: '', change: after.change, live: after.live, workedBytes }
  } catch (error) {
    // The bytes of a value may belong to the codec of an application, and a structure may be too large for any value.
    const isOfValue = isMeshError(error, 'ERR_MESH_VALUE') || isMeshError(error, 'ERR_MESH_VALUE_TOO_LARGE')
    if (!(error instanceof Refusal) && !isOfValue) throw error
    const refusal = error.message.slice(0, REFUSAL_LENGTH_MAX)
    const live = mayBeEdited ? undefined : before?.live
    return { reply: NO_BYTES, refusal, live, workedBytes: heldBytes }
  }
}

/** A value that has grown in place is not copied. */
function newBytesIn(change: EncodedOutcome['change'], held: HeldBytes | undefined): number {
  if (typeof change !== 'object') return 0
  const memory = memoryOf(change.bytes)
  return memory !== undefined && held !== undefined && memory === memoryOf(held.bytes) ? 0 : change.bytes.length
}

/** The bytes after a command. */
function written(
  { value, edits, lifetime }: Change,
  held: HeldBytes | undefined,
  live: LiveValue | undefined,
  { bytesMax }: Terms
): Pick<EncodedOutcome, 'change' | 'live'> {
  // The codec would write a stream without entries in the plain format, which takes no edits.
  if (kindOf(value) === 'stream') return whole(value, encodeEdited(value), lifetime, 'first')
  if (value !== undefined) return whole(value, defaultCodec.encode(value, AT), lifetime, 'first')
  const { bytes } = held as HeldBytes
  if (edits === undefined) return { change: { bytes, lifetime }, live }
  const { value: edited, growing } = live as LiveValue
  changeInPlace(edited, edits)
  if (isEmpty(edited)) return { change: 'delete' }
  const grown = growing && grownBy(growing, encodeEdits(edits))
  if (grown === undefined || grown.length > bytesMax)
    return whole(edited, encodeEdited(edited), lifetime, growing === undefined ? 'first' : 'later')
  return { change: { bytes: grown, lifetime }, live: { value: edited, growing: grown } }
}

function whole(
  value: unknown,
  bytes: Uint8Array,
  lifetime: Lifetime,
  headroom: keyof typeof HEADROOM_SHARE
): Pick<EncodedOutcome, 'change' | 'live'> {
  if (kindOf(value) === 'string') return { change: { bytes, lifetime } }
  const growing = withHeadroom(bytes, bytes.length * HEADROOM_SHARE[headroom])
  beginEdits(growing)
  return { change: { bytes: growing, lifetime }, live: { value, growing } }
}

function changeInPlace(value: unknown, edits: readonly Edit[]): void {
  reorder(value, edits)
  changeParts(value, edits)
}

/** A value of this process. */
export interface Copy extends Held {
  readonly tags: readonly string[]
}

/**
 * Runs a command on a value of this process. Returns the value after it. `ttlMs` is for a new value. `isOwn` says that
 * nobody else holds the value, so the command may change it without a copy.
 */
export function step(
  name: string,
  given: readonly Uint8Array[],
  held: Copy | undefined,
  terms: Terms,
  ttlMs: number,
  isOwn = false
): { readonly reply: CommandReply; readonly after: Copy | undefined } {
  const { reply, change } = outcomeOf(name, given, held, terms)
  if (change === undefined) return { reply, after: held }
  if (change === 'delete') return { reply, after: undefined }
  const { edits, lifetime } = change
  let value = change.value ?? held?.value
  // A script may go on after a refusal, and must find the value as it was.
  if (edits !== undefined && (!isOwn || mayGetTooLarge(value, edits))) value = copyOf(value)
  if (edits !== undefined) changeInPlace(value, edits)
  if (edits !== undefined && isEmpty(value)) return { reply, after: undefined }
  const kept = lifetime === 'kept' ? held?.expiresAt : undefined
  const expiresAt = typeof lifetime === 'number' ? lifetime : (kept ?? terms.now + ttlMs)
  // As at the primary, a new value with a new lifetime has no tags (`command-runner.ts`).
  const isNew = held === undefined || (change.value !== undefined && lifetime !== 'kept')
  return { reply, after: { value, expiresAt, tags: isNew ? [] : held.tags } }
}
