/**
 * Encodes messages as Socket.IO encodes packets: JSON, with binary data as attachments. So a client gets the same
 * payload from every server. The codec of the mesh would refuse class instances and ignore `toJSON`.
 *
 * In a message with attachments, every string gets a prefix that tells text from the index of an attachment. So no
 * payload can pass for a placeholder.
 */

export interface Encoded {
  readonly json: string
  readonly attachments: readonly Buffer[]
}

const TEXT = 't'
const ATTACHMENT = 'a'

/** Throws if JSON cannot hold the message: it is circular, is nested too deeply, or has a BigInt. */
export function encode(message: object): Encoded {
  const attachments: Buffer[] = []
  const json = JSON.stringify(hasBinary(message) ? detach(message, attachments) : message)
  return { json, attachments }
}

export function decode({ json, attachments }: Encoded): unknown {
  if (attachments.length === 0) return JSON.parse(json)
  return JSON.parse(json, (_, value: unknown) => {
    if (typeof value !== 'string') return value
    return value.startsWith(TEXT) ? value.slice(1) : attachments[Number(value.slice(1))]
  })
}

export function byteLengthOf({ json, attachments }: Encoded): number {
  return attachments.reduce((sum, { length }) => sum + length, Buffer.byteLength(json))
}

function hasBinary(given: unknown): boolean {
  const value = serialized(given)
  return isBinary(value) || (isObject(value) && Object.values(value).some(hasBinary))
}

/** Returns a copy with prefixed strings, and moves the binary data to `attachments`. */
function detach(given: unknown, attachments: Buffer[]): unknown {
  const value = serialized(given)
  if (typeof value === 'string') return TEXT + value
  if (isBinary(value)) return ATTACHMENT + (attachments.push(bufferOf(value)) - 1)
  if (Array.isArray(value)) return value.map(item => detach(item, attachments))
  if (!isObject(value)) return value
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, detach(item, attachments)]))
}

/** Applies `toJSON`, except that of a Buffer, which would make an array of numbers. */
function serialized(value: unknown): unknown {
  if (!isObject(value) || isBinary(value)) return value
  return 'toJSON' in value && typeof value.toJSON === 'function' ? value.toJSON() : value
}

function bufferOf(binary: ArrayBuffer | ArrayBufferView): Buffer {
  if (binary instanceof ArrayBuffer) return Buffer.from(binary)
  return Buffer.from(binary.buffer, binary.byteOffset, binary.byteLength)
}

function isBinary(value: unknown): value is ArrayBuffer | ArrayBufferView {
  return value instanceof ArrayBuffer || ArrayBuffer.isView(value)
}

function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null
}
