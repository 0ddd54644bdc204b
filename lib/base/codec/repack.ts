/**
 * A second encoding for values that one process decodes again and again. It is about four times as fast to decode.
 *
 * `values.ts` writes the property names into each object, because peers must not depend on a common table. A near copy
 * never leaves its process. So it can refer to a table of the object shapes that this process has seen, for which
 * msgpackr compiles a reader each.
 *
 * The result is a string of one byte for each character. A Buffer of its own would take 300 bytes more, and be slower to
 * collect.
 */
import { Packr, RESET_BUFFER_MODE } from 'msgpackr'
import { codeUnitAt } from '../strings.ts'
import { isPlainFormat } from './values.ts'

/** Shapes stay for the life of the process, so these limits bound their memory. Further shapes are written in full. */
const SHAPES_MAX = 1_024
const PROPERTIES_MAX = 128
const NAME_UNITS_MAX = 32
/** The first bytes of MessagePack for maps and arrays: the short forms, and those with a length. */
const CONTAINERS = { shortFrom: 0x80, shortTo: 0x9f, longFrom: 0xdc, longTo: 0xdf } as const

const packr = new Packr({ structures: [], maxSharedStructures: SHAPES_MAX, useToJSON: false })
/** A plain value has no bytes, so nothing that is decoded refers to this memory. */
const scratch = Buffer.alloc(64 * 1024)

/** True for an object or an array that has only the types of JSON. Other values would gain nothing. */
export function mayRepack(bytes: Uint8Array): boolean {
  const { shortFrom, shortTo, longFrom, longTo } = CONTAINERS
  const first = bytes[1] ?? 0
  return isPlainFormat(bytes) && ((first >= shortFrom && first <= shortTo) || (first >= longFrom && first <= longTo))
}

/** `value` is what `bytes` decode to. Undefined if it does not suit this encoding. */
export function repack(bytes: Uint8Array, value: unknown): string | undefined {
  if (!mayRepack(bytes) || !hasFixedShapes(value)) return undefined
  const packed = packr.pack(value, RESET_BUFFER_MODE)
  return packed.length > bytes.length ? undefined : packed.toString('latin1')
}

export function decodeRepacked(packed: string): unknown {
  if (packed.length > scratch.length) return packr.unpack(Buffer.from(packed, 'latin1'))
  return packr.unpack(scratch, scratch.write(packed, 'latin1'))
}

function hasFixedShapes(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return true
  if (Array.isArray(value)) return value.every(hasFixedShapes)
  let properties = 0
  for (const name in value) {
    if (++properties > PROPERTIES_MAX || !isFieldName(name)) return false
    if (!hasFixedShapes((value as Record<string, unknown>)[name])) return false
  }
  return true
}

/** A long name, or one that begins with a digit, is probably an id. It would give each object a shape of its own. */
function isFieldName(name: string): boolean {
  const first = codeUnitAt(name, 0)
  return name.length <= NAME_UNITS_MAX && !(first >= 0x30 && first <= 0x39) && name !== '__proto__'
}
