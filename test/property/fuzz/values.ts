/** Values as applications store them, and MessagePack that no encoder would write. */
import { Decimal } from 'decimal.js'
import { ClassTable, classCodec } from '../../../lib/base/codec/classes.ts'
import { shapesHeader } from '../../support/shapes-header.ts'
import { TEMPORAL_VALUES } from '../../support/temporal.ts'
import type { Dice } from './dice.ts'
import { concat } from './mutate.ts'

/** First bytes of strings, arrays, maps and extensions with a length, and 0xc1, which MessagePack never uses. */
const HEADS = [0xc1, 0xc4, 0xc5, 0xc6, 0xc7, 0xc8, 0xc9, 0xd9, 0xda, 0xdb, 0xdc, 0xdd, 0xde, 0xdf]
/** Types of extensions that msgpackr knows. */
const EXTENSIONS = [0x00, 0x42, 0x62, 0x65, 0x69, 0x70, 0x72, 0x73, 0x74, 0x78, 0xff]
/** Each of these begins an array or a map, so many in a row are nested. */
const NESTING = [
  [0x91],
  [0x9f],
  [0xdc, 0xff, 0xff],
  [0xdd, 0, 0xff, 0xff, 0xff],
  [0x81, 0xa1, 0x61],
  [0xdd, 0, 0, 0, 9]
]
const DEPTH_MAX = 4
const FIELD_NAMES = ['a', 'b', 'c', 'd', 'id', 'content-type', 'constructor', 'toJSON', '__keys__']
/** If one of these runs as code, it sets `globalThis.hacked`. */
const HOSTILE_NAMES = ['__proto__', '', 'x'.repeat(65), 'a:globalThis.hacked=1', '"+(globalThis.hacked=1)+"']

class Entity {}

export const CLASSES = new ClassTable({
  Decimal,
  Entity,
  WeakRef: classCodec(WeakRef, { encode: () => null, decode: () => new WeakRef(Entity) })
})

export function randomValue(dice: Dice, depth = 0): unknown {
  const kind = dice.below(depth < DEPTH_MAX ? 20 : 10)
  const inner = (): unknown => randomValue(dice, depth + 1)
  const listOf = <T>(make: () => T): T[] => Array.from({ length: dice.size(6) }, make)
  switch (kind) {
    case 0:
      return null
    case 1:
      return dice.chance(0.5)
    case 2:
      return dice.below(2 ** 32) - 2 ** 31
    case 3:
      return dice.number()
    case 4:
      return BigInt(dice.below(2 ** 32)) ** BigInt(dice.size(12))
    case 5:
      return dice.chance(0.3) ? new Date(dice.below(2 ** 41)) : dice.pick(Object.values(TEMPORAL_VALUES))
    case 6:
      return Buffer.from(dice.bytes(dice.size(300)))
    case 7:
      return new (dice.pick([Float64Array, Float16Array]))(dice.size(4))
    case 8:
    case 9:
      return dice.text(120)
    case 10:
      return new Map(listOf(() => [dice.text(9), inner()] as const))
    case 11:
      return new Set(listOf(inner))
    case 12:
      return listOf(inner)
    case 13:
    case 14:
      return Object.fromEntries(listOf(() => [dice.pick(FIELD_NAMES), inner()] as const))
    case 15:
      return Object.assign(new Entity(), { [dice.pick(FIELD_NAMES)]: inner() })
    case 16:
      return new Decimal(dice.number())
    case 17:
      return new WeakRef(Entity)
    default:
      return Object.fromEntries(listOf(() => [dice.text(12), inner()] as const))
  }
}

/**
 * Records behind a list of shapes, with hostile names, unlisted shapes and definitions. Some use the header of `victim`,
 * an encoded value, and so reach its decoder.
 */
export function hostileRecords(dice: Dice, victim: Uint8Array): Uint8Array {
  const bytes = Buffer.from(victim)
  const hash = bytes.readUInt32BE(4)
  const victimsList = bytes.toString('latin1', 8, 8 + bytes.readUInt16BE(2))
  const list = dice.chance(0.4) ? victimsList : hostileList(dice)
  const fieldCounts = list.split(';').map(shape => shape.split(',').length)
  // With this many records, the decoder compiles a reader.
  const records = Array.from({ length: 5 }, () => hostileRecord(dice, fieldCounts))
  return concat(shapesHeader(list, dice.chance(0.7) ? hash : dice.below(2 ** 32)), Uint8Array.of(0x95), ...records)
}

function hostileList(dice: Dice): string {
  const name = (): string => dice.pick(dice.chance(0.1) ? HOSTILE_NAMES : FIELD_NAMES)
  const shape = (): string => Array.from({ length: 1 + dice.size(4) }, name).join()
  return Array.from({ length: 1 + dice.size(dice.chance(0.1) ? 40 : 2) }, shape).join(';')
}

function hostileRecord(dice: Dice, fieldCounts: readonly number[]): Uint8Array {
  const id = dice.below(dice.chance(0.03) ? 64 : fieldCounts.length)
  // Defines the shape anew as ['x'].
  if (dice.chance(0.05)) return Uint8Array.of(0xd4, 0x72, 0x40 + id, 0x91, 0xa1, 0x78, 1)
  const field = (): Uint8Array => (dice.chance(0.03) ? token(dice) : Uint8Array.of(dice.below(64)))
  return concat(Uint8Array.of(0x40 + id), ...Array.from({ length: fieldCounts[id] ?? 0 }, field))
}

/** MessagePack with false lengths and very deep nesting. */
export function hostileMessagePack(dice: Dice): Uint8Array {
  if (dice.chance(0.1)) {
    const head = dice.pick(NESTING)
    return Uint8Array.from({ length: head.length * dice.below(2_000) }, (_, i) => head[i % head.length] as number)
  }
  const pieces: Uint8Array[] = []
  for (let tokensLeft = dice.size(30); tokensLeft >= 0; tokensLeft--) pieces.push(token(dice))
  return concat(...pieces)
}

function token(dice: Dice): Uint8Array {
  if (dice.chance(0.3)) return Uint8Array.of(0xd4 + dice.below(5), dice.pick(EXTENSIONS), ...dice.bytes(dice.below(17)))
  if (dice.chance(0.2)) {
    const count = dice.below(20)
    return Uint8Array.of(0xc7, count, dice.pick(EXTENSIONS), ...hostileBody(dice, count))
  }
  if (dice.chance(0.4)) return Uint8Array.of(dice.pick(HEADS), ...dice.bytes(dice.below(6)))
  return dice.bytes(1 + dice.below(12))
}

function hostileBody(dice: Dice, count: number): Uint8Array {
  return dice.chance(0.5) ? dice.bytes(count) : Uint8Array.of(0x92, 0xa4, 0x65, 0x76, 0x61, 0x6c, 0xa1, 0x31)
}
