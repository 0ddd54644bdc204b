/**
 * Random valid messages, made from the table of layouts. Each field is read from a `RandomReader`, which returns random
 * values instead of bytes. So a new message is fuzzed as soon as it is in the table.
 *
 * A `SpotWriter` encodes the messages, and notes the place of each number and string. So a mutation can change a length or
 * a string on purpose.
 */
import { type ByteReader, ByteWriter, Malformed } from '../../../lib/base/bytes.ts'
import { FrameBuilder } from '../../../lib/cluster/rpc/frame.ts'
import { LAYOUTS, MESSAGE_TYPES, type Message, type MessageType } from '../../../lib/cluster/rpc/messages.ts'
import type { Dice } from './dice.ts'

export interface Spot {
  readonly at: number
  readonly type: 'u8' | 'u32' | 'f64' | 'text'
}

/** Bytes, and the places in them that mutations change on purpose. */
export interface Draft {
  readonly bytes: Uint8Array
  readonly spots: readonly Spot[]
}

export interface Part extends Draft {
  readonly kind: number
  readonly call: number
}

interface FieldLike {
  read(from: ByteReader): unknown
  write(to: ByteWriter, value: unknown): void
}

const TRIES = 200
const HEADER_BYTES = 18

/** Returns random values, most of them within limits. If the layout refuses one, `randomFrom` tries again. */
class RandomReader {
  readonly #dice: Dice
  readonly left = Number.MAX_SAFE_INTEGER

  constructor(dice: Dice) {
    this.#dice = dice
  }

  u8(): number {
    return this.#dice.below(5)
  }

  u32(): number {
    const dice = this.#dice
    return dice.chance(0.7) ? dice.below(300) : dice.pick([0, 1, 2 ** 16, 2 ** 31 - 1, 2 ** 31, dice.below(2 ** 32)])
  }

  f64(): number {
    const dice = this.#dice
    return dice.chance(0.7) ? dice.pick([0, 1, 0.5, 1_000, dice.float() * 1_000]) : dice.number()
  }

  length(max: number): number {
    return this.#dice.size(Math.min(max, 40))
  }

  bytes(max: number): Uint8Array {
    const dice = this.#dice
    return dice.bytes(Math.min(max, dice.chance(0.95) ? dice.below(65) : dice.below(4_000)))
  }

  text(max: number): string {
    return this.#dice.text(Math.floor(max / 4))
  }

  repeatedText(max: number): string {
    return this.text(max)
  }

  end(): void {}
}

class SpotWriter extends ByteWriter {
  readonly spots: Spot[] = []

  override u8(value: number): void {
    this.spots.push({ at: this.length, type: 'u8' })
    super.u8(value)
  }

  override u32(value: number): void {
    this.spots.push({ at: this.length, type: 'u32' })
    super.u32(value)
  }

  override f64(value: number): void {
    this.spots.push({ at: this.length, type: 'f64' })
    super.f64(value)
  }

  override text(value: string): void {
    this.spots.push({ at: this.length, type: 'u32' })
    if (value !== '') this.spots.push({ at: this.length + 4, type: 'text' })
    super.text(value)
  }
}

/** Half of all inputs end in an error. Errors without a stack trace are much faster. */
export function withoutStacks<T>(work: () => T): T {
  const limit = Error.stackTraceLimit
  Error.stackTraceLimit = 0
  try {
    return work()
  } finally {
    Error.stackTraceLimit = limit
  }
}

/** A random value that the reading function accepts. */
export function randomFrom<T>(dice: Dice, read: (from: ByteReader) => T): T {
  for (let i = 0; i < TRIES; i++) {
    try {
      return withoutStacks(() => read(new RandomReader(dice) as unknown as ByteReader))
    } catch (error) {
      if (!(error instanceof Malformed)) throw error
    }
  }
  throw new Error('the layout refuses all random values: change RandomReader')
}

export function draftOf(write: (to: ByteWriter) => void): Draft {
  const to = new SpotWriter()
  write(to)
  return { bytes: to.finish(), spots: to.spots }
}

export function randomMessage(dice: Dice, kind: MessageType): Message {
  const message: Record<string, unknown> = { type: kind }
  for (const [name, field] of fieldsOf(kind)) message[name] = randomFrom(dice, from => field.read(from))
  return message as unknown as Message
}

export function partOf(call: number, message: Message): Part {
  const values = message as unknown as Record<string, unknown>
  const draft = draftOf(to => {
    for (const [name, field] of fieldsOf(message.type)) field.write(to, values[name])
  })
  return { ...draft, kind: MESSAGE_TYPES.indexOf(message.type), call }
}

/** Makes a frame of these parts, whether or not they are damaged. */
export function assemble(parts: readonly Part[], header: { clockMs: number; viewHash: number }): Draft {
  const spots: Spot[] = [0, 1].map(at => ({ at, type: 'u8' }))
  spots.push({ at: 2, type: 'f64' }, { at: 10, type: 'f64' })
  const to = new ByteWriter()
  to.raw(new FrameBuilder().finish(header))
  for (const { kind, call, bytes, spots: inside } of parts) {
    const at = to.length
    spots.push({ at, type: 'u32' }, { at: at + 4, type: 'u8' }, { at: at + 5, type: 'u32' })
    for (const spot of inside) spots.push({ ...spot, at: spot.at + at + 9 })
    to.u32(bytes.length + 5)
    to.u8(kind)
    to.u32(call)
    to.raw(bytes)
  }
  return { bytes: to.finish(), spots }
}

/** Throws if `assemble` does not know the format of frames. Members would refuse all its frames at once. */
export function checkAssembly(dice: Dice): void {
  const messages = MESSAGE_TYPES.map(kind => randomMessage(dice, kind))
  const builder = new FrameBuilder()
  for (const [call, message] of messages.entries()) builder.add(call, message)
  const header = { clockMs: 1, viewHash: 2 }
  const parts = messages.map((message, call) => partOf(call, message))
  const assembled = assemble(parts, header).bytes
  if (builder.bytes === assembled.length && Buffer.compare(builder.finish(header), assembled) === 0) return
  throw new Error(`the format of frames has changed: change assemble() and its header of ${HEADER_BYTES} bytes`)
}

function fieldsOf(kind: MessageType): [string, FieldLike][] {
  return Object.entries(LAYOUTS[kind]) as unknown as [string, FieldLike][]
}
