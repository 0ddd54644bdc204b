/** Commands on the single bits of a string. Bit 0 is the highest one of the first byte. */
import { bytesOf, type Command, countOf, integerOf, Refusal, SYNTAX_ERROR, textOf, wordOf } from './outcome.ts'
import { written } from './strings.ts'

const WRONG_PLACE = 'ERR bit offset is not an integer or out of range'
const PLACE_MAX = 2 ** 32
/** How many bits of a byte are 1. */
const ONES = Uint8Array.from({ length: 256 }, (_, byte) => byte.toString(2).replaceAll('0', '').length)

function placeOf(given: Buffer | undefined): { readonly at: number; readonly mask: number } {
  const place = countOf(given, WRONG_PLACE)
  if (place >= PLACE_MAX) throw new Refusal(WRONG_PLACE)
  return { at: Math.floor(place / 8), mask: 0x80 >> (place % 8) }
}

export const getBit: Command = ([place], held) => {
  const { at, mask } = placeOf(place)
  const byte = held === undefined ? 0 : (bytesOf(held.value)[at] ?? 0)
  return { reply: (byte & mask) === 0 ? 0 : 1 }
}

export const setBit: Command = ([place, bit], held, terms) => {
  const { at, mask } = placeOf(place)
  if (!/^[01]$/.test(textOf(bit))) throw new Refusal('ERR bit is not an integer or out of range')
  const before = held === undefined ? Buffer.alloc(0) : bytesOf(held.value)
  const byte = before[at] ?? 0
  const after = textOf(bit) === '1' ? byte | mask : byte & ~mask
  const isSame = after === byte && at < before.length
  return { ...(!isSame && written(before, at, Buffer.of(after), terms)), reply: (byte & mask) === 0 ? 0 : 1 }
}

/** `BITCOUNT`. */
export const countBits: Command = ([first, last, unit, ...more], held) => {
  if (held === undefined) return { reply: 0 }
  const bytes = bytesOf(held.value)
  if ((last === undefined && first !== undefined) || more.length > 0) throw new Refusal(SYNTAX_ERROR)
  const [from, to] = rangeOf(bytes, first, last, unit)
  // Offsets before the start are clamped to 0, but a reversed range of two negative offsets must still be empty.
  const isEmpty = first !== undefined && integerOf(first) < 0 && integerOf(last) < integerOf(first)
  return { reply: isEmpty ? 0 : onesBetween(bytes, from, to) }
}

/** `BITPOS`: the first bit with this value. Zeros follow the last byte, unless the range has an end. */
export const findBit: Command = ([given, first, last, unit, ...more], held) => {
  const bit = integerOf(given)
  if (bit !== 0 && bit !== 1) throw new Refusal('ERR The bit argument must be 1 or 0.')
  if (held === undefined) return { reply: -bit }
  const bytes = bytesOf(held.value)
  if (more.length > 0) throw new Refusal(SYNTAX_ERROR)
  const [from, to] = rangeOf(bytes, first, last, unit)
  for (let at = from; at < to; at++) {
    const byte = bytes[at >> 3] as number
    if (at % 8 === 0 && byte === (bit === 1 ? 0 : 0xff)) at += 7
    else if (((byte >> (7 - (at % 8))) & 1) === bit) return { reply: at }
  }
  return { reply: bit === 0 && last === undefined && from < to ? to : -1 }
}

/** Converts an inclusive range, in which negative offsets count from the end, to a half-open range of bits. */
function rangeOf(bytes: Buffer, first?: Buffer, last?: Buffer, unit?: Buffer): readonly [from: number, to: number] {
  const from = first === undefined ? 0 : integerOf(first)
  const to = last === undefined ? -1 : integerOf(last)
  if (!['', 'BIT', 'BYTE'].includes(wordOf(unit))) throw new Refusal(SYNTAX_ERROR)
  const unitBits = wordOf(unit) === 'BIT' ? 1 : 8
  const size = (bytes.length * 8) / unitBits
  const start = Math.max(0, from < 0 ? from + size : from)
  const end = Math.max(0, to < 0 ? to + size : to)
  return [start * unitBits, (Math.min(end, size - 1) + 1) * unitBits]
}

/** Counts the set bits from `from` up to, but excluding, `to`. */
function onesBetween(bytes: Buffer, from: number, to: number): number {
  if (from >= to) return 0
  const part = Buffer.from(bytes.subarray(from >> 3, (to + 7) >> 3))
  part[0] = (part[0] as number) & (0xff >> (from % 8))
  part[part.length - 1] = (part.at(-1) as number) & (0xff << ((8 - (to % 8)) % 8))
  let ones = 0
  // `reduce` takes ten times as long, and a value may have millions of bytes.
  for (let at = 0; at < part.length; at++) ones += ONES[part[at] as number] as number
  return ones
}
