/**
 * Checks MessagePack before msgpackr decodes it. Only the tokens that our encoder writes may pass.
 *
 * msgpackr has no option that turns its extensions off. Forged bytes could make it return a RegExp, call an extension of
 * the application, or define a record. Such a definition would replace a shape in a decoder that other values share.
 *
 * The check skips the contents of strings and allocates nothing, so it costs much less than a walk of the result.
 */
import type { Shape } from './shapes.ts'

const RECORD_FIRST = 0x40
const FIXMAP_FIRST = 0x80
const FIXARRAY_FIRST = 0x90
const FIXSTR_FIRST = 0xa0
const NIL = 0xc0
const NEGATIVE_FIXINT_FIRST = 0xe0

/** The types of the two extensions that may pass. */
const UNDEFINED = 0
const TIMESTAMP = 0xff

/** Returns the end of the item that begins at `start`. Throws if it has another token, or does not end by `limit`. */
export function checkedEnd(view: DataView, start: number, limit: number, shapes: readonly Shape[]): number {
  let at = start
  for (let itemsLeft = 1; itemsLeft > 0; itemsLeft--) {
    if (at >= limit) throw new RangeError('expected another item')
    const token = view.getUint8(at++)
    if (token < RECORD_FIRST || token >= NEGATIVE_FIXINT_FIRST) continue
    if (token < FIXMAP_FIRST) itemsLeft += countFields(shapes[token - RECORD_FIRST])
    else if (token < FIXARRAY_FIRST) itemsLeft += 2 * (token - FIXMAP_FIRST)
    else if (token < FIXSTR_FIRST) itemsLeft += token - FIXARRAY_FIRST
    else if (token < NIL) at += token - FIXSTR_FIRST
    else {
      itemsLeft += itemsBehind(token, view, at)
      at += bytesBehind(token, view, at)
    }
  }
  if (at > limit) throw new RangeError('expected the rest of an item')
  return at
}

function countFields(shape: Shape | undefined): number {
  if (shape === undefined) throw new TypeError('expected a record of a listed shape')
  return shape.length
}

function itemsBehind(token: number, view: DataView, at: number): number {
  switch (token) {
    case 0xdc: // array 16
      return view.getUint16(at)
    case 0xdd: // array 32
      return view.getUint32(at)
    case 0xde: // map 16
      return 2 * view.getUint16(at)
    case 0xdf: // map 32
      return 2 * view.getUint32(at)
    default:
      return 0
  }
}

/** The bytes between this token and the next one. */
function bytesBehind(token: number, view: DataView, at: number): number {
  switch (token) {
    case 0xc0: // nil
    case 0xc2: // false
    case 0xc3: // true
      return 0
    case 0xcc: // uint 8
    case 0xd0: // int 8
      return 1
    case 0xcd: // uint 16
    case 0xd1: // int 16
    case 0xdc: // array 16
    case 0xde: // map 16
      return 2
    case 0xce: // uint 32
    case 0xd2: // int 32
    case 0xdd: // array 32
    case 0xdf: // map 32
      return 4
    case 0xcb: // float 64
      return 8
    case 0xc4: // bin 8
    case 0xd9: // str 8
      return 1 + view.getUint8(at)
    case 0xc5: // bin 16
    case 0xda: // str 16
      return 2 + view.getUint16(at)
    case 0xc6: // bin 32
    case 0xdb: // str 32
      return 4 + view.getUint32(at)
    default:
      return extensionBytes(token, view, at)
  }
}

function extensionBytes(token: number, view: DataView, at: number): number {
  const first = view.getUint8(at)
  // fixext 1. msgpackr writes an invalid Date as a timestamp of one byte.
  if (token === 0xd4 && (first === UNDEFINED || first === TIMESTAMP)) return 2
  // fixext 4, fixext 8, and ext 8 with 12 bytes: the three sizes of a timestamp.
  if (token === 0xd6 && first === TIMESTAMP) return 5
  if (token === 0xd7 && first === TIMESTAMP) return 9
  if (token === 0xc7 && first === 12 && view.getUint8(at + 1) === TIMESTAMP) return 14
  throw new TypeError('expected a token that the encoder writes')
}
