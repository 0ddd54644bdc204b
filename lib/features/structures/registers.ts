/**
 * The registers of a HyperLogLog as a string, in the format of Redis. So `GET` and `SET` move one between Redis and a
 * cache.
 *
 *   header   'HYLL', the encoding, 3 unused bytes, and 8 bytes in which Redis caches the count
 *   dense    6 bits for each register, the lowest bit first
 *   sparse   runs of equal registers, each with its length minus 1:
 *              00llllll            up to 64 zeros
 *              01llllll llllllll   up to 16,384 zeros
 *              1vvvvvll            up to 4 registers with the value v + 1
 */
import { Refusal } from './outcome.ts'

export const INDEX_BITS = 14
export const REGISTERS = 2 ** INDEX_BITS

const MAGIC = 'HYLL'
const DENSE = 0
const SPARSE = 1
const HEADER_BYTES = 16
const DENSE_BYTES = HEADER_BYTES + (REGISTERS * 6) / 8
/** As in Redis. It is enough for about 1,600 elements. */
const SPARSE_BYTES_MAX = 3_000
const SPARSE_VALUE_MAX = 32
/** This bit in the last byte of the header tells Redis that no count is cached. */
const NO_CACHED_COUNT = 0x80

const NO_HYPERLOGLOG = 'WRONGTYPE Key is not a valid HyperLogLog string value.'
const CORRUPTED = 'INVALIDOBJ Corrupted HLL object detected'

export interface Register {
  readonly index: number
  readonly value: number
}

/** The registers of a string. Without one, all are 0. */
export function decode(bytes: Buffer | undefined): Uint8Array {
  const registers = new Uint8Array(REGISTERS)
  if (bytes !== undefined) mergeInto(registers, bytes)
  return registers
}

/** Raises each register to its value in the string. Returns whether any has changed. */
export function mergeInto(registers: Uint8Array, bytes: Buffer): boolean {
  return isDense(bytes) ? mergeDense(registers, bytes) : mergeSparse(registers, bytes)
}

/** A new string in which these registers have at least these values, or undefined if they have them already. */
export function withRaised(bytes: Buffer | undefined, wanted: readonly Register[]): Buffer | undefined {
  if (bytes !== undefined && isDense(bytes)) return withRaisedDense(bytes, wanted)
  const registers = decode(bytes)
  let hasChanged = bytes === undefined
  for (const { index, value } of wanted) if (raise(registers, index, value)) hasChanged = true
  return hasChanged ? encode(registers) : undefined
}

/** It decodes only the wanted registers, because all of them take many times as long as the rest of a command. */
function withRaisedDense(bytes: Buffer, wanted: readonly Register[]): Buffer | undefined {
  if (wanted.every(({ index, value }) => value <= readDense(bytes, index))) return undefined
  const copy = Buffer.from(bytes)
  copy[HEADER_BYTES - 1] = NO_CACHED_COUNT
  for (const { index, value } of wanted) if (value > readDense(copy, index)) writeDense(copy, index, value)
  return copy
}

/** Refuses a string that is neither dense nor sparse. */
function isDense(bytes: Buffer): boolean {
  const hasHeader = bytes.length >= HEADER_BYTES && bytes.toString('latin1', 0, MAGIC.length) === MAGIC
  const encoding = hasHeader ? bytes[MAGIC.length] : undefined
  if (encoding === SPARSE || (encoding === DENSE && bytes.length === DENSE_BYTES)) return encoding === DENSE
  throw new Refusal(NO_HYPERLOGLOG)
}

function raise(registers: Uint8Array, index: number, value: number): boolean {
  if (value <= (registers[index] as number)) return false
  registers[index] = value
  return true
}

function readDense(bytes: Buffer, index: number): number {
  const at = HEADER_BYTES + ((index * 6) >> 3)
  const shift = (index * 6) & 7
  const next = shift > 2 ? (bytes[at + 1] as number) : 0
  return (((next << 8) | (bytes[at] as number)) >> shift) & 0x3f
}

function writeDense(bytes: Buffer, index: number, value: number): void {
  const at = HEADER_BYTES + ((index * 6) >> 3)
  const flipped = (value ^ readDense(bytes, index)) << ((index * 6) & 7)
  bytes[at] = (bytes[at] as number) ^ flipped
  if (flipped > 0xff) bytes[at + 1] = (bytes[at + 1] as number) ^ (flipped >> 8)
}

function mergeDense(registers: Uint8Array, bytes: Buffer): boolean {
  let hasChanged = false
  for (let index = 0; index < REGISTERS; index++)
    if (raise(registers, index, readDense(bytes, index))) hasChanged = true
  return hasChanged
}

function mergeSparse(registers: Uint8Array, bytes: Buffer): boolean {
  let hasChanged = false
  let index = 0
  for (let at = HEADER_BYTES; at < bytes.length && index <= REGISTERS; at++) {
    const code = bytes[at] as number
    if (code < 0x40) index += code + 1
    else if (code < 0x80) index += ((code & 0x3f) << 8) + (bytes[++at] ?? REGISTERS) + 1
    else
      for (let i = 0; i <= (code & 3); i++) if (raise(registers, index++, ((code >> 2) & 0x1f) + 1)) hasChanged = true
  }
  if (index !== REGISTERS) throw new Refusal(CORRUPTED)
  return hasChanged
}

export function encode(registers: Uint8Array): Buffer {
  const runs = runsOf(registers)
  const bytes = Buffer.alloc(runs === undefined ? DENSE_BYTES : HEADER_BYTES + runs.length)
  bytes.write(MAGIC)
  bytes[MAGIC.length] = runs === undefined ? DENSE : SPARSE
  bytes[HEADER_BYTES - 1] = NO_CACHED_COUNT
  if (runs !== undefined) bytes.set(runs, HEADER_BYTES)
  else for (let index = 0; index < REGISTERS; index++) writeDense(bytes, index, registers[index] as number)
  return bytes
}

/** The bytes of the sparse encoding, or undefined if the registers do not fit into it. */
function runsOf(registers: Uint8Array): number[] | undefined {
  const runs: number[] = []
  for (let index = 0; index < REGISTERS; index++) {
    const value = registers[index] as number
    const first = index
    const last = Math.min(value === 0 ? REGISTERS : first + 3, REGISTERS - 1)
    while (index < last && registers[index + 1] === value) index++
    const more = index - first
    if (value > 0) runs.push(0x80 | ((value - 1) << 2) | more)
    else if (more < 0x40) runs.push(more)
    else runs.push(0x40 | (more >> 8), more & 0xff)
    if (value > SPARSE_VALUE_MAX || HEADER_BYTES + runs.length > SPARSE_BYTES_MAX) return undefined
  }
  return runs
}
